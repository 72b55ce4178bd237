package main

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
	"os"
	"path/filepath"
	"sync"
	"time"
)

// accountDir is where a pod finds its service account.
var accountDir = "/var/run/secrets/kubernetes.io/serviceaccount"

var errNotFound = errors.New("not found")

// api is a client of the API server. Like client-go, it limits the rate of its requests.
type api struct {
	url      string
	http     *http.Client
	interval time.Duration
	burst    int

	mu   sync.Mutex
	free time.Time // from when a request need not wait
}

func newAPI(qps float64, burst int) (*api, error) {
	host, port := os.Getenv("KUBERNETES_SERVICE_HOST"), os.Getenv("KUBERNETES_SERVICE_PORT")
	if host == "" || port == "" {
		return nil, errors.New("KUBERNETES_SERVICE_HOST or KUBERNETES_SERVICE_PORT is not set; run this program in a pod")
	}
	ca, err := os.ReadFile(filepath.Join(accountDir, "ca.crt"))
	if err != nil {
		return nil, err
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca)
	transport := &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}, ForceAttemptHTTP2: true,
		HTTP2: &http.HTTP2Config{SendPingTimeout: 30 * time.Second}}
	return &api{url: "https://" + net.JoinHostPort(host, port), http: &http.Client{Transport: transport},
		interval: time.Duration(float64(time.Second) / qps), burst: burst}, nil
}

// turn returns how long the next request must wait.
func (a *api) turn() time.Duration {
	a.mu.Lock()
	defer a.mu.Unlock()
	if earliest := time.Now().Add(-time.Duration(a.burst) * a.interval); a.free.Before(earliest) {
		a.free = earliest
	}
	a.free = a.free.Add(a.interval)
	return time.Until(a.free)
}

// stream sends a request and returns the body of a successful answer. A patch is a JSON patch if it is
// a list of operations, and otherwise a merge patch.
func (a *api) stream(ctx context.Context, method, path string, in any) (io.ReadCloser, error) {
	var body bytes.Buffer
	if in != nil {
		if err := json.NewEncoder(&body).Encode(in); err != nil {
			return nil, err
		}
	}
	request, err := http.NewRequestWithContext(ctx, method, a.url+path, &body)
	if err != nil {
		return nil, err
	}
	kind := "application/json"
	if _, list := in.([]fields); list {
		kind = "application/json-patch+json"
	} else if method == http.MethodPatch {
		kind = "application/merge-patch+json"
	}
	token, err := os.ReadFile(filepath.Join(accountDir, "token")) // kubelet renews it
	if err != nil {
		return nil, err
	}
	request.Header.Set("Content-Type", kind)
	request.Header.Set("Authorization", "Bearer "+string(bytes.TrimSpace(token)))
	sleep(ctx, a.turn())
	answer, err := a.http.Do(request)
	if err != nil {
		return nil, err
	}
	if answer.StatusCode < 300 {
		return answer.Body, nil
	}
	defer answer.Body.Close()
	if answer.StatusCode == http.StatusNotFound {
		return nil, fmt.Errorf("%s %s: %w", method, path, errNotFound)
	}
	text, err := io.ReadAll(io.LimitReader(answer.Body, 4096))
	return nil, errors.Join(fmt.Errorf("%s %s: %s: %s", method, path, answer.Status, text), err)
}

// call sends a request, and decodes the answer into out unless that is nil.
func (a *api) call(ctx context.Context, method, path string, in, out any) error {
	body, err := a.stream(ctx, method, path, in)
	if err != nil {
		return err
	}
	defer body.Close()
	if out == nil {
		out = &struct{}{}
	}
	return json.NewDecoder(body).Decode(out)
}

func (a *api) patch(ctx context.Context, path string, patch any) error {
	return a.call(ctx, http.MethodPatch, path, patch, nil)
}

// fields is a JSON object.
type fields = map[string]any
