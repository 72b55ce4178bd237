// This file serves the health endpoint for kubelet's probe.

package device

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/proto/status"
)

// healthWait limits the time of a probe's connection.
const healthWait = 10 * time.Second

// serveHealth answers GET /healthz at addr, unless that is "". The port is shared, because a pod and
// its successor both use the node's network.
func serveHealth(addr string, check func() error) (stop func() error, err error) {
	if addr == "" {
		return func() error { return nil }, nil
	}
	lc := net.ListenConfig{Control: func(_, _ string, rc syscall.RawConn) error {
		var serr error
		err := rc.Control(func(fd uintptr) { serr = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_REUSEPORT, 1) })
		return errors.Join(err, serr)
	}}
	l, err := lc.Listen(context.Background(), "tcp", addr)
	if err != nil {
		return nil, status.Errorf(status.IO, "cannot serve the health endpoint (%w): choose another address with --health", err)
	}
	mux := http.NewServeMux()
	mux.HandleFunc("GET /healthz", func(w http.ResponseWriter, _ *http.Request) {
		if err := check(); err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
			return
		}
		_, _ = fmt.Fprintln(w, "ok") // the prober has gone
	})
	srv := &http.Server{Handler: mux, ReadTimeout: healthWait, WriteTimeout: healthWait}
	go func() { _ = srv.Serve(l) }() // after a failure, the probe fails
	return srv.Close, nil
}
