// This file calls the Kubernetes API, with the pod's service account.

package csi

import (
	"bytes"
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
	maxReplyBytes     = 64 << 20 // more than the pods of a node take
)

// errNoAccess means that the driver does not run in a pod, or that its account may not make a request.
var errNoAccess = errors.New("the driver has no access to the Kubernetes API")

// kubernetesAPI is the directory of the pod's service account. Its token changes, so each request reads it.
type kubernetesAPI string

// open makes a request for a path under /api/v1, and returns the body of a successful response.
func (account kubernetesAPI) open(ctx context.Context, method, path string, body []byte) (io.ReadCloser, error) {
	host, port := os.Getenv("KUBERNETES_SERVICE_HOST"), os.Getenv("KUBERNETES_SERVICE_PORT")
	token, terr := os.ReadFile(filepath.Join(string(account), "token"))
	ca, cerr := os.ReadFile(filepath.Join(string(account), "ca.crt"))
	roots := x509.NewCertPool()
	if host == "" || terr != nil || cerr != nil || !roots.AppendCertsFromPEM(ca) {
		return nil, fmt.Errorf("%w: it has no service account", errNoAccess)
	}
	req, err := http.NewRequestWithContext(ctx, method, "https://"+net.JoinHostPort(host, port)+"/api/v1"+path, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	req.Header.Set("Authorization", "Bearer "+strings.TrimSpace(string(token)))
	req.Header.Set("Content-Type", "application/json")
	client := &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}, DisableKeepAlives: true}}
	rep, err := client.Do(req)
	if err != nil {
		return nil, status.Errorf(status.Unavailable, "cannot reach the Kubernetes API: %w", err)
	}
	kind := status.Unavailable
	switch rep.StatusCode {
	case http.StatusOK, http.StatusCreated, http.StatusAccepted:
		return rep.Body, nil
	case http.StatusForbidden:
		return nil, errors.Join(fmt.Errorf("%w: allow its service account to %s %s", errNoAccess, method, req.URL.Path), rep.Body.Close())
	case http.StatusNotFound:
		kind = status.NotFound
	case http.StatusConflict:
		kind = status.Conflict
	}
	return nil, errors.Join(status.Errorf(kind, "the Kubernetes API replied %s to %s %s", rep.Status, method, req.URL.Path), rep.Body.Close())
}

// call makes a request, and decodes the response into out.
func (account kubernetesAPI) call(ctx context.Context, method, path string, body []byte, out any) error {
	ctx, cancel := context.WithTimeout(ctx, apiWait)
	defer cancel()
	reply, err := account.open(ctx, method, path, body)
	if err != nil {
		return err
	}
	if err = json.NewDecoder(io.LimitReader(reply, maxReplyBytes)).Decode(out); err != nil {
		err = status.Errorf(status.Unavailable, "cannot read %s from the Kubernetes API: %w", path, err)
	}
	return errors.Join(err, reply.Close())
}

func (account kubernetesAPI) get(ctx context.Context, path string, out any) error {
	return account.call(ctx, http.MethodGet, path, nil, out)
}

// nodeObject is what the driver reads of a Node.
type nodeObject struct {
	Metadata struct {
		Name   string
		Labels map[string]string
	}
	Spec   struct{ Taints []struct{ Key string } }
	Status struct {
		Conditions      []struct{ Type, Status string }
		VolumesAttached []struct{ Name string }
	}
}

// node returns a Node. Its labels are nil only after an error.
func (account kubernetesAPI) node(ctx context.Context, name string) (n nodeObject, err error) {
	n.Metadata.Labels = map[string]string{}
	if err := account.get(ctx, "/nodes/"+url.PathEscape(name), &n); err != nil {
		return nodeObject{}, err
	}
	return n, nil
}
