// Package s3lab gives tests and benchmarks a real S3 server on loopback, and a proxy that makes a
// server distant and unreliable, and counts what it would charge for.
package s3lab

import (
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/url"
	"sync/atomic"
	"time"
)

// Fault is what happens to one request. The zero value passes it on.
type Fault struct {
	Delay  time.Duration // before anything else
	Status int           // if set, the request is refused with this status and Code
	Code   string
	Cut    bool // the server executes the request, and the connection breaks halfway through the response
}

// Counts is the traffic through a Proxy. Bytes are those of the bodies.
type Counts struct{ Connections, Requests, Uploaded, Downloaded int64 }

// Proxy relays requests to an S3 server. It keeps their Host header, which is signed.
type Proxy struct {
	URL string

	target *url.URL
	server http.Server
	via    http.Transport
	faults atomic.Pointer[func(*http.Request) Fault]

	connections, requests, uploaded, downloaded atomic.Int64
}

// StartProxy starts a proxy on loopback. The caller must close it.
func StartProxy(endpoint string) (*Proxy, error) {
	target, err := url.Parse(endpoint)
	if err != nil {
		return nil, err
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	p := &Proxy{URL: "http://" + l.Addr().String(), target: target, via: http.Transport{MaxIdleConnsPerHost: 256, DisableCompression: true}}
	p.Inject(nil)
	p.server.Handler = http.HandlerFunc(p.serve)
	p.server.ConnState = func(_ net.Conn, s http.ConnState) {
		if s == http.StateNew {
			p.connections.Add(1)
		}
	}
	go func() { _ = p.server.Serve(l) }() // until Close
	return p, nil
}

// Close ends the proxy and its connections.
func (p *Proxy) Close() error {
	defer p.via.CloseIdleConnections()
	return p.server.Close()
}

// Inject lets choose decide on each later request. It is called concurrently. nil ends the faults.
func (p *Proxy) Inject(choose func(*http.Request) Fault) { p.faults.Store(&choose) }

// Every returns an argument for Inject that gives the faults in turn to the first request and to every
// nth after it.
func Every(n int, faults ...Fault) func(*http.Request) Fault {
	var seen atomic.Int64
	return func(*http.Request) Fault {
		if i := int(seen.Add(1) - 1); i%n == 0 {
			return faults[i/n%len(faults)]
		}
		return Fault{}
	}
}

// Take returns the traffic since the previous call.
func (p *Proxy) Take() Counts {
	return Counts{p.connections.Swap(0), p.requests.Swap(0), p.uploaded.Swap(0), p.downloaded.Swap(0)}
}

func (p *Proxy) serve(w http.ResponseWriter, r *http.Request) {
	p.requests.Add(1)
	p.uploaded.Add(max(r.ContentLength, 0))
	var f Fault
	if choose := *p.faults.Load(); choose != nil {
		f = choose(r)
	}
	time.Sleep(f.Delay)
	if f.Status != 0 {
		_, _ = io.Copy(io.Discard, r.Body) // so that the client gets to read the refusal
		http.Error(w, fmt.Sprintf("<Error><Code>%s</Code><Message>refused by the proxy</Message></Error>", f.Code), f.Status)
		return
	}
	if err := p.relay(w, r, f.Cut); err != nil || f.Cut {
		panic(http.ErrAbortHandler) // closes the connection
	}
}

// relay passes a request on, and sends the response or half of it.
func (p *Proxy) relay(w http.ResponseWriter, r *http.Request, half bool) error {
	out := r.Clone(r.Context())
	out.URL.Scheme, out.URL.Host, out.RequestURI = p.target.Scheme, p.target.Host, ""
	resp, err := p.via.RoundTrip(out)
	if err != nil {
		return err
	}
	defer func() { _ = resp.Body.Close() }() // it is only read
	body := io.Reader(resp.Body)
	if half {
		if resp.Body == http.NoBody {
			return nil
		}
		body = io.LimitReader(body, max(resp.ContentLength/2, 0))
	}
	maps.Copy(w.Header(), resp.Header)
	w.WriteHeader(resp.StatusCode)
	if _, err := io.Copy(counter{w, &p.downloaded}, body); err != nil {
		return err
	}
	return http.NewResponseController(w).Flush()
}

// counter counts bytes before the client can have them.
type counter struct {
	to    io.Writer
	bytes *atomic.Int64
}

func (c counter) Write(p []byte) (int, error) {
	c.bytes.Add(int64(len(p)))
	return c.to.Write(p)
}
