// This file reads a node's labels from the Kubernetes API, with the pod's service account.

package csi

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/cairnstore/cairn/proto/status"
)

const (
	serviceAccountDir = "/var/run/secrets/kubernetes.io/serviceaccount"
	apiWait           = 20 * time.Second
	maxNodeBytes      = 4 << 20 // more than Kubernetes stores for an object
)

// errNoAccess means that the driver does not run in a pod, or that its account may not get nodes.
var errNoAccess = errors.New("the driver may not read its node in the Kubernetes API")

// nodeLabels returns the labels of a node. account is the directory of the pod's service account.
func nodeLabels(ctx context.Context, account, node string) (labels map[string]string, err error) {
	host, port := os.Getenv("KUBERNETES_SERVICE_HOST"), os.Getenv("KUBERNETES_SERVICE_PORT")
	token, terr := os.ReadFile(filepath.Join(account, "token"))
	ca, cerr := os.ReadFile(filepath.Join(account, "ca.crt"))
	roots := x509.NewCertPool()
	if host == "" || terr != nil || cerr != nil || !roots.AppendCertsFromPEM(ca) {
		return nil, fmt.Errorf("%w: it has no service account", errNoAccess)
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "https://"+net.JoinHostPort(host, port)+"/api/v1/nodes/"+url.PathEscape(node), nil)
	if err != nil {
		return nil, err
	}
	req.Header.Set("Authorization", "Bearer "+strings.TrimSpace(string(token)))
	client := &http.Client{Timeout: apiWait, Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}, DisableKeepAlives: true}}
	rep, err := client.Do(req)
	if err != nil {
		return nil, status.Errorf(status.Unavailable, "cannot reach the Kubernetes API: %w", err)
	}
	defer func() { err = errors.Join(err, rep.Body.Close()) }()
	if rep.StatusCode == http.StatusForbidden {
		return nil, fmt.Errorf("%w: allow its service account to get nodes", errNoAccess)
	}
	if rep.StatusCode != http.StatusOK {
		return nil, status.Errorf(status.Unavailable, "cannot read node %s: the Kubernetes API replied %s", node, rep.Status)
	}
	var object struct {
		Metadata struct{ Labels map[string]string }
	}
	object.Metadata.Labels = map[string]string{}
	if err := json.NewDecoder(io.LimitReader(rep.Body, maxNodeBytes)).Decode(&object); err != nil {
		return nil, status.Errorf(status.Unavailable, "cannot read node %s from the Kubernetes API: %w", node, err)
	}
	return object.Metadata.Labels, nil
}
