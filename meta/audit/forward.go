// This file sends copies of the lines to the journal or to syslog.

package audit

import (
	"context"
	"fmt"
	"io"
	"log/syslog"
	"net/url"
	"time"

	"github.com/coreos/go-systemd/v22/journal"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	forwardTag   = "cairn-audit"
	forwardQueue = 4096        // lines; half of it is reserved for changes within their caller's share
	forwardRetry = time.Second // pause after a failure
	forwardDrain = time.Second // how long Close waits for queued lines
)

// dialer connects to a destination. Each Write to the result sends one line.
type dialer func() (io.WriteCloser, error)

// CheckForward returns an error unless to is a valid value of Settings.Forward.
func CheckForward(to string) error {
	if to == "" {
		return nil
	}
	_, err := dialerFor(to)
	return err
}

func dialerFor(to string) (dialer, error) {
	network, addr := "", ""
	switch u, err := url.Parse(to); {
	case to == "journal":
		return func() (io.WriteCloser, error) { return journalWriter{}, nil }, nil
	case to == "syslog":
	case err == nil && (u.Scheme == "udp" || u.Scheme == "tcp") && u.Hostname() != "" && u.Port() != "" && to == u.Scheme+"://"+u.Host:
		network, addr = u.Scheme, u.Host
	case err == nil && u.Scheme == "unix" && u.Host == "" && u.Path != "":
		network, addr = "unixgram", u.Path
	default:
		return nil, status.Errorf(status.Invalid, "%q is not a destination for the audit log: use journal, syslog, udp://HOST:PORT, tcp://HOST:PORT or unix:///PATH", to)
	}
	return func() (io.WriteCloser, error) {
		return syslog.Dial(network, addr, syslog.LOG_AUTHPRIV|syslog.LOG_INFO, forwardTag)
	}, nil
}

type journalWriter struct{}

// Write implements io.Writer.
func (journalWriter) Write(line []byte) (int, error) {
	return len(line), journal.Send(string(line), journal.PriInfo, map[string]string{"SYSLOG_IDENTIFIER": forwardTag, "SYSLOG_FACILITY": fmt.Sprint(int(syslog.LOG_AUTHPRIV >> 3))})
}

// Close implements io.Closer.
func (journalWriter) Close() error { return nil }

// forwarder sends lines from a queue. A nil forwarder discards them.
type forwarder struct {
	to       string
	troubles *troubles
	queue    chan []byte
	cancel   context.CancelFunc
	done     chan struct{}
	dropped  int64 // since the daemon started
	recorded int64 // those of them that the log has a line for
}

func startForwarder(to string, t *troubles) (*forwarder, error) {
	dial, err := dialerFor(to)
	if err != nil {
		return nil, err
	}
	return newForwarder(to, dial, t), nil
}

func newForwarder(to string, dial dialer, t *troubles) *forwarder {
	ctx, cancel := context.WithCancel(context.Background())
	f := &forwarder{to: to, troubles: t, queue: make(chan []byte, forwardQueue), cancel: cancel, done: make(chan struct{})}
	go f.run(ctx, dial)
	return f
}

// send queues a line without blocking. Log.mu must be held.
func (f *forwarder) send(line []byte, urgent bool) {
	if f == nil {
		return
	}
	if n := len(f.queue); n < forwardQueue/2 || urgent && n < forwardQueue {
		f.queue <- line
		return
	}
	f.dropped++
	f.troubles.set("dropped", troubleShown, fmt.Sprintf("%d lines were not sent to %s, which does not keep up", f.dropped, f.to),
		"check that destination; the lines are in the audit log's files")
}

// takeDropped returns the number of lines dropped since the last call. Log.mu must be held.
func (f *forwarder) takeDropped() int64 {
	if f == nil {
		return 0
	}
	n := f.dropped - f.recorded
	f.recorded += n
	return n
}

// run sends each line until it succeeds, so that a restart of the destination loses nothing that is
// queued.
func (f *forwarder) run(ctx context.Context, dial dialer) {
	defer close(f.done)
	var w io.WriteCloser
	hangUp := func() {
		if w != nil {
			_ = w.Close() // it buffers nothing
		}
		w = nil
	}
	defer hangUp()
	try := func(line []byte) error {
		if w == nil {
			fresh, err := dial()
			if err != nil {
				return err
			}
			w = fresh
		}
		_, err := w.Write(line)
		return err
	}
	for line := range f.queue {
		for err := try(line); err != nil; err = try(line) {
			hangUp()
			f.troubles.set("forward", time.Minute, fmt.Sprintf("lines cannot be sent to %s: %v", f.to, err), "check that destination, and audit_forward")
			if linux.Sleep(ctx, forwardRetry) != nil {
				return
			}
		}
	}
}

// close gives the queued lines a moment. A write that is stuck is abandoned.
func (f *forwarder) close() {
	if f == nil {
		return
	}
	close(f.queue)
	f.cancel()
	select {
	case <-f.done:
	case <-time.After(forwardDrain):
	}
}
