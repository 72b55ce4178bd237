package linux

import (
	"errors"
	"net"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// queue is a listener with scripted results.
type queue struct {
	net.Listener
	errs []error // nil: a connection
}

func (q *queue) Accept() (net.Conn, error) {
	err := q.errs[0]
	q.errs = q.errs[1:]
	if err != nil {
		return nil, &net.OpError{Op: "accept", Err: err}
	}
	c, _ := net.Pipe()
	return c, nil
}

// Temporary errors are retried with growing pauses. Any other error ends the loop.
func TestAccept(t *testing.T) {
	broken := errors.New("broken")
	q := &queue{errs: []error{nil, unix.EMFILE, unix.ENOMEM, nil, unix.ECONNABORTED, unix.EBADF, nil}}
	served, pauses := 0, []time.Duration(nil)
	err := Accept(q, nil, func(_ error, again time.Duration) { pauses = append(pauses, again) }, func(net.Conn) { served++ })
	if !errors.Is(err, unix.EBADF) || served != 2 || len(pauses) != 3 || pauses[1] != 2*pauses[0] || pauses[2] != pauses[0] {
		t.Errorf("%d served, waited %v, then %v", served, pauses, err)
	}
	stop := make(chan struct{})
	q.errs = []error{unix.EMFILE, broken}
	if err := Accept(q, stop, func(error, time.Duration) { close(stop) }, nil); err != nil {
		t.Errorf("stopped, and yet %v", err)
	}
	q.errs = []error{broken}
	if err := Accept(q, stop, nil, nil); err != nil {
		t.Errorf("an error after the end: %v", err)
	}
}
