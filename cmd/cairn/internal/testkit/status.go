package testkit

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/history"
)

// AwaitStatus waits until `cairn status --exit-code` exits with code and prints every string in what.
func (c *Cluster) AwaitStatus(code int, what ...string) {
	c.T.Helper()
	Until(c.T, fmt.Sprintf("status %d with %q", code, what), func() bool {
		r := c.Cairn("status", "--exit-code")
		return r.Status == code && !slices.ContainsFunc(what, func(w string) bool { return !strings.Contains(r.Out+r.Err, w) })
	})
}

// Leader waits for a metadata leader and returns its ID.
func (c *Cluster) Leader() (id string) {
	c.T.Helper()
	Until(c.T, "a metadata node leads", func() bool {
		r := c.Cairn("meta", "ls", "-o", "json")
		if r.Status != 0 {
			return false
		}
		for _, m := range Decode[[]struct {
			ID     string
			Leader bool
		}](c.T, r.Out) {
			if m.Leader {
				id = m.ID
			}
		}
		return id != ""
	})
	return id
}

// Scrape adds the names of a daemon's metrics to into.
func (c *Cluster) Scrape(addr string, into map[string]bool) {
	c.T.Helper()
	rep, err := http.Get("http://" + addr + "/metrics")
	if err != nil {
		c.T.Fatal(err)
	}
	b, err := io.ReadAll(rep.Body)
	if err := errors.Join(err, rep.Body.Close()); err != nil || rep.StatusCode != http.StatusOK {
		c.T.Fatalf("metrics of %s: %s %v", addr, rep.Status, err)
	}
	for l := range strings.SplitSeq(string(b), "\n") {
		if name := regexp.MustCompile(`^cairn_[a-z_]+`).FindString(l); name != "" {
			into[name] = true
		}
	}
}

// TopLine is one element of `cairn top -o json`.
type TopLine struct {
	Volume string `json:"volume"`
	Host   string `json:"host"`
	Health string `json:"health"`
	history.Rate
}

// StoresOfHost returns the stores that `cairn host show` lists.
func (c *Cluster) StoresOfHost(host string) []health.Store {
	c.T.Helper()
	return Decode[health.Host](c.T, c.OK("host", "show", host, "-o", "json")).Stores
}
