package client

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"sync"
	"time"

	"github.com/cairnstore/cairn/nbd"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// Patient is a client that survives restarts of the server. When the connection is lost, it
// reconnects and resends the unanswered requests. This is safe for callers that do not rely on the
// order of overlapping requests in flight: NBD commands are idempotent, and a cairn server discards
// what it had not read from the old connection. It never reconnects to other data that a cairn server
// has under the same name.
//
// Patient has Start and all of the blocking I/O methods of Client.
type Patient struct {
	calls
	dial func(context.Context, ids.Binding) (*Client, error)
	wait time.Duration
	ctx  context.Context
	stop context.CancelFunc
	wg   sync.WaitGroup
	was  ids.Binding // the last known one; owned by redial

	mu      sync.Mutex // guards the fields below
	c       *Client    // nil while disconnected
	waiting []*attempt // to send on the next connection; at most the caller's requests in flight
	lost    uint64     // connections lost so far
	export  nbd.Export // as reported on the last connection
	over    error      // once set, no more requests are sent
}

// attempt is a request together with its caller's original callback.
type attempt struct {
	r    *Req
	done func(*Req)
	p    *Patient
}

// redialEvery is the interval between attempts to reconnect.
const redialEvery = 20 * time.Millisecond

// DialPatient opens an export and keeps it open. While the server is unreachable, requests wait for
// up to wait and then fail with status.Unavailable.
func DialPatient(ctx context.Context, uri string, tlsConf *tls.Config, wait time.Duration) (*Patient, error) {
	return newPatient(ctx, func(ctx context.Context, was ids.Binding) (*Client, error) { return redial(ctx, uri, tlsConf, was) }, wait)
}

// NewPatient is like DialPatient for an export that may move. It calls dial for each connection,
// one call at a time.
func NewPatient(ctx context.Context, dial func(context.Context) (*Client, error), wait time.Duration) (*Patient, error) {
	return newPatient(ctx, func(ctx context.Context, was ids.Binding) (*Client, error) {
		c, err := dial(ctx)
		if err != nil {
			return nil, err
		}
		if err := was.Check(c.export.Name, c.export.Binding); err != nil {
			return nil, errors.Join(err, c.Close())
		}
		return c, nil
	}, wait)
}

func newPatient(ctx context.Context, dial func(context.Context, ids.Binding) (*Client, error), wait time.Duration) (*Patient, error) {
	c, err := dial(ctx, ids.Binding{})
	if err != nil {
		return nil, err
	}
	p := &Patient{dial: dial, wait: wait, c: c, export: c.Info()}
	p.calls = calls{p}
	p.ctx, p.stop = context.WithCancel(context.Background())
	return p, nil
}

// Info returns the export's description from the last handshake.
func (p *Patient) Info() nbd.Export {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.export
}

// Size returns the export's size in bytes when it was last opened.
func (p *Patient) Size() uint64 { return p.Info().Size }

// MaxBytes returns the maximum payload of one request.
func (p *Patient) MaxBytes() uint32 {
	if m := p.Info().MaxBlock; m != 0 && m < nbd.MaxPayload {
		return m
	}
	return nbd.MaxPayload
}

// Lost returns the number of times the connection was lost.
func (p *Patient) Lost() uint64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.lost
}

// Start sends a request asynchronously. Done is called once, with the reply from whichever
// connection delivers one.
func (p *Patient) Start(r *Req) {
	a := &attempt{r: r, done: r.Done, p: p}
	r.Done = a.ended
	p.send(a)
}

// send starts an attempt on the current connection, or queues it for the next one.
func (p *Patient) send(a *attempt) {
	p.mu.Lock()
	c, over := p.c, p.over
	if over == nil && c == nil {
		p.waiting = append(p.waiting, a)
	}
	p.mu.Unlock()
	switch {
	case over != nil:
		a.r.Err = over
		a.r.Done = a.done
		a.done(a.r)
	case c != nil:
		c.Start(a.r)
	}
}

// ended completes an attempt. A reply goes to the caller, and a lost connection causes a retry.
func (a *attempt) ended(r *Req) {
	switch status.Of(r.Err) {
	case status.Unknown, status.Unavailable, status.Shutdown:
		a.p.connectionLost(r.c, a)
	default:
		r.Done = a.done
		a.done(r)
	}
}

// connectionLost queues a for the next connection and starts reconnecting if necessary. It is
// called from one of c's goroutines and does not block.
func (p *Patient) connectionLost(c *Client, a *attempt) {
	p.mu.Lock()
	if p.c == c && c != nil && p.over == nil {
		p.c = nil
		p.lost++
		p.wg.Add(1)
		go p.redial(c)
	}
	p.mu.Unlock()
	p.send(a)
}

// redial reopens the export and sends the queued requests, or fails them after p.wait.
func (p *Patient) redial(old *Client) {
	defer p.wg.Done()
	err := old.Close()
	ctx, cancel := context.WithTimeout(p.ctx, p.wait)
	defer cancel()
	p.was = cmp.Or(old.export.Binding, p.was)
	var c *Client
	for {
		var derr error
		if c, derr = p.dial(ctx, p.was); derr == nil {
			break
		}
		err = derr
		select {
		case <-time.After(redialEvery):
			continue
		case <-ctx.Done():
		}
		break
	}
	p.mu.Lock()
	switch {
	case c != nil:
		p.c, p.export = c, c.Info()
	case p.over == nil:
		p.over = status.Errorf(status.Unavailable, "the NBD server has been unreachable for %v: %w", p.wait, err)
	}
	waiting := p.waiting
	p.waiting = nil
	p.mu.Unlock()
	for _, a := range waiting {
		p.send(a)
	}
}

// Close disconnects. Requests in flight complete or fail first.
func (p *Patient) Close() error {
	p.mu.Lock()
	p.over = status.Errorf(status.Unavailable, "the client is closed")
	c := p.c
	p.mu.Unlock()
	p.stop()
	p.wg.Wait()
	p.mu.Lock()
	c = cmp.Or(c, p.c) // redial may have connected meanwhile
	p.mu.Unlock()
	if c == nil {
		return nil
	}
	return c.Close()
}
