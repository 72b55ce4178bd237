// This file reads the metrics of a deployment's host, as Prometheus would.

package bench

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net/http"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/cairnstore/cairn/chaos/rig/machines"
)

const (
	metricsPort  = ":7112"
	missesMetric = "store_index_misses_total"
)

// logInForMetrics adds a user who may read metrics, and waits until the host knows its key.
func (d *deployment) logInForMetrics(ctx context.Context) error {
	token, err := d.Cairn(ctx, "user", "add", "scraper", "--role", "metrics")
	if err != nil {
		return err
	}
	file := filepath.Join(d.Dir(), "scraper", "key.pem")
	login := d.Command(ctx, "login", "-", "--to", filepath.Dir(file))
	login.Stdin = strings.NewReader(token)
	if out, err := login.CombinedOutput(); err != nil {
		return fmt.Errorf("cannot log in to read metrics: %w: %s", err, out)
	}
	key, err := tls.LoadX509KeyPair(file, file)
	if err != nil {
		return err
	}
	d.scraper = &http.Transport{DisableCompression: true, ResponseHeaderTimeout: startMaxWait,
		TLSClientConfig: &tls.Config{Certificates: []tls.Certificate{key}, InsecureSkipVerify: true}} // the testbed's network is private
	return machines.Wait{}.Until(ctx, "the host serves its metrics", func() error { _, err := d.metrics(ctx); return err })
}

// metrics returns those of gatewayHost by their names without "cairn_", summed over their labels.
func (d *deployment) metrics(ctx context.Context) (map[string]float64, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "https://"+d.metricsAddr+"/metrics", nil)
	if err != nil {
		return nil, err
	}
	reply, err := d.scraper.RoundTrip(req)
	if err != nil {
		return nil, fmt.Errorf("cannot read the host's metrics: %w", err)
	}
	text, err := io.ReadAll(reply.Body)
	if err := errors.Join(err, reply.Body.Close()); err != nil {
		return nil, err
	}
	sums := map[string]float64{}
	for line := range strings.Lines(string(text)) {
		if rest, ok := strings.CutPrefix(strings.TrimSpace(line), "cairn_"); ok {
			v, err := strconv.ParseFloat(rest[strings.LastIndex(rest, " ")+1:], 64)
			if err != nil {
				return nil, fmt.Errorf("cannot read the host's metrics: %w", err)
			}
			sums[rest[:strings.IndexAny(rest+" ", "{ ")]] += v
		}
	}
	if sums["store_capacity_bytes"] == 0 {
		return nil, fmt.Errorf("the host's metrics show no open store (%s)\n%s", reply.Status, d.Tail())
	}
	return sums, nil
}
