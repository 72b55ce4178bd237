// This file measures what a daemon uses.

package soak_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
	"github.com/cairnstore/cairn/netplane/keyring"
)

const mib = 1 << 20

// The indexes of a usage.
const (
	resident = iota
	liveHeap // without the caches
	caches
	descriptors
	goroutines
	series
	files
	systemDisk
	auditLog
	database
	measureCount
)

// usage is one sample of a daemon. Sizes are in MiB.
type usage [measureCount]float64

type daemon struct {
	*site
	kind    string // meta, host or guard
	n       int
	samples []usage
}

func (d *daemon) name() string   { return fmt.Sprint(d.kind, "-", d.n) }
func (d *daemon) String() string { return d.label + "-" + d.name() }

func (d *daemon) get(path string, dial func(context.Context) (net.Conn, error)) []byte {
	client := http.Client{Timeout: testkit.Timeout, Transport: &http.Transport{DisableKeepAlives: true,
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) { return dial(ctx) }}}
	var body []byte
	testkit.Until(d.T, fmt.Sprint(d, " serves ", path), func() bool {
		reply, err := client.Get("http://localhost" + path)
		if err == nil {
			body, err = io.ReadAll(reply.Body)
			err = errors.Join(err, reply.Body.Close())
		}
		return err == nil && reply.StatusCode == http.StatusOK
	})
	return body
}

func (d *daemon) probe(path string) []byte {
	return d.get(path, func(context.Context) (net.Conn, error) { return net.Dial("unix", probeSocket(d.Pid(d.name()))) })
}

func (d *daemon) metrics() []byte {
	s := testkit.Socket{Addr: fmt.Sprint("127.0.0.", d.n, d.Ports[":7112"]), Owner: keyring.HostName(d.name())}
	if d.kind == "meta" {
		s = testkit.Socket{Addr: fmt.Sprint("127.0.0.", d.n, d.Ports[":7102"]), Owner: "meta/" + d.name()}
	}
	return d.get("/metrics", func(ctx context.Context) (net.Conn, error) { return testkit.DialAs(ctx, s, d.keys) })
}

// diskUse returns the bytes that each file and directory takes on the system disk.
func (d *daemon) diskUse() map[string]int64 {
	sizes := map[string]int64{}
	d.Must(fs.WalkDir(os.DirFS(filepath.Join(d.Dir, d.name())), ".", func(path string, e fs.DirEntry, err error) error {
		var info fs.FileInfo
		if err == nil {
			info, err = e.Info()
		}
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		if err == nil {
			sizes[path] = info.Sys().(*syscall.Stat_t).Blocks * 512
		}
		return err
	}))
	return sizes
}

func (d *daemon) measure() (u usage) {
	proc := fmt.Sprint("/proc/", d.Pid(d.name()))
	status, err := os.ReadFile(proc + "/status")
	d.Must(err)
	_, rss, runs := strings.Cut(string(status), "VmRSS:")
	if !runs {
		d.T.Fatalf("%v has exited", d)
	}
	_, err = fmt.Sscan(rss, &u[resident])
	d.Must(err)
	open, err := os.ReadDir(proc + "/fd")
	d.Must(err)
	_, err = fmt.Sscan(string(d.probe("/usage")), &u[liveHeap], &u[caches], &u[goroutines])
	d.Must(err)
	u[resident], u[descriptors] = u[resident]/1024, float64(len(open))
	if d.kind != "meta" { // it has no such caches, so none of its heap is excused
		u[liveHeap], u[caches] = u[liveHeap]+u[caches], 0
	}
	if d.kind == "guard" { // it has no metrics, and uses its host's directory
		return u
	}
	u[series] = float64(bytes.Count(d.metrics(), []byte("\ncairn_")))
	for path, size := range d.diskUse() {
		part := systemDisk
		switch {
		case strings.Contains(path, "audit"):
			part = auditLog
		case d.kind == "meta" && (path == "raft.db" || strings.HasPrefix(path, "state/") || strings.HasPrefix(path, "snapshots/")):
			part = database
		default:
			u[files]++
		}
		u[part] += float64(size) / mib
	}
	return u
}
