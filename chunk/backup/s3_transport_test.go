package backup

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/s3lab"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/proto/status"
)

// pipeListener accepts connections without a network, so that synctest's clock applies.
type pipeListener chan net.Conn

func (l pipeListener) Close() error   { close(l); return nil }
func (l pipeListener) Addr() net.Addr { return &net.UnixAddr{} }

func (l pipeListener) Accept() (net.Conn, error) {
	if c := <-l; c != nil {
		return c, nil
	}
	return nil, net.ErrClosed
}

// pipedS3 returns a bucket whose requests all go to serve.
func pipedS3(t *testing.T, query string, serve http.HandlerFunc) *S3 {
	l, server := make(pipeListener), &http.Server{Handler: serve}
	go func() { _ = server.Serve(l) }()
	t.Cleanup(func() { ok(t, server.Close()) })
	c, err := S3Config{Endpoint: "http://s3.invalid" + query, Region: "r", AccessKey: "id", SecretKey: "s"}.parse()
	ok(t, err)
	c.transport.Proxy, c.transport.DialContext = nil, func(context.Context, string, string) (net.Conn, error) {
		near, far := net.Pipe()
		l <- far
		return near, nil
	}
	b, err := openS3("s3://disks", func() (s3Config, error) { return c, nil })
	ok(t, err)
	return b
}

func serveDigits(w http.ResponseWriter, r *http.Request) {
	http.ServeContent(w, r, "", time.Now(), strings.NewReader("0123456789"))
}

func TestS3Ranges(t *testing.T) {
	for _, ignored := range []bool{false, true} {
		b := pipedS3(t, "", func(w http.ResponseWriter, r *http.Request) {
			if ignored {
				r.Header.Del("Range")
			}
			serveDigits(w, r)
		})
		for off, want := range map[int64]string{0: "0123", 3: "3456", 6: "6789", 8: "89", 10: "", 99: ""} {
			if got, err := b.getRange(t.Context(), "data/x", "", off, make([]byte, 4)); err != nil || string(got) != want {
				t.Errorf("at %d, with Range ignored %t: %q, %v", off, ignored, got, err)
			}
		}
	}
}

// A bad response costs one more request. If all are bad, the error does not suggest damage.
func TestS3BadResponsesAreRetried(t *testing.T) {
	const modified = "\r\nLast-Modified: Fri, 02 Jan 2026 03:04:05 GMT\r\n"
	get := func(ctx context.Context, b *S3) ([]byte, error) { return b.Get(ctx, "data/x") }
	part := func(ctx context.Context, b *S3) ([]byte, error) {
		return b.getRange(ctx, "data/x", "", 0, make([]byte, 20))
	}
	list := func(ctx context.Context, b *S3) (names []byte, err error) {
		err = b.List(ctx, "", func(name string) error { names = append(names, name...); return nil })
		return names, err
	}
	for name, c := range map[string]struct {
		read     func(context.Context, *S3) ([]byte, error)
		response string
	}{
		"cut":                        {get, "200 OK" + modified + "Content-Length: 10\r\n\r\n012"},
		"cut without a length":       {get, "200 OK" + modified + "\r\n012"},
		"stalled":                    {get, "200 OK" + modified + "Content-Length: 10\r\n\r\n012"},
		"stalled in the headers":     {get, "200 OK\r\n"},
		"page of a load balancer":    {get, "404 Not Found\r\n\r\npage not found"},
		"cut range":                  {part, "206 OK" + modified + "Content-Range: bytes 0-9/10\r\n\r\n012"},
		"cut range without a length": {part, "200 OK" + modified + "\r\n012"},
		"shorter range":              {part, "206 OK" + modified + "Content-Range: bytes 0-2/10\r\nContent-Length: 3\r\n\r\n012"},
		"unnamed range":              {part, "206 OK" + modified + "Content-Length: 3\r\n\r\n012"},
		"other range":                {part, "206 OK" + modified + "Content-Range: bytes 7-9/10\r\n\r\n789"},
		"cut listing":                {list, "200 OK\r\nContent-Length: 99\r\n\r\n<ListBucketResult>"},
		"page for a listing":         {list, "200 OK\r\n\r\n<html>maintenance</html>"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var requests atomic.Int64
				b := pipedS3(t, "", func(w http.ResponseWriter, r *http.Request) {
					switch {
					case r.Method == http.MethodGet && requests.Add(1) != 2:
						conn, _, _ := http.NewResponseController(w).Hijack()
						if fmt.Fprint(conn, "HTTP/1.1 ", c.response); strings.HasPrefix(name, "stalled") {
							_, _ = io.Copy(io.Discard, conn)
						}
						_ = conn.Close()
					case r.URL.Query().Has("list-type"):
						fmt.Fprint(w, "<ListBucketResult><Contents><Key>0123456789</Key></Contents></ListBucketResult>")
					default:
						serveDigits(w, r)
					}
				})
				if got, err := c.read(t.Context(), b); err != nil || string(got) != "0123456789" {
					t.Errorf("after one bad response: %q, %v", got, err)
				}
				_, err := c.read(t.Context(), b)
				if Outside(err) != Unreachable || status.Of(err) != status.Unavailable || requests.Load() != 2+s3Tries {
					t.Errorf("after %d requests: %v", requests.Load(), err)
				}
			})
		})
	}
}

// Four uploads share a link of 64 KiB/s. Only the one that stalls is sent again.
func TestS3UploadsOnASlowLink(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var requests, received atomic.Int64
		b := pipedS3(t, "", func(_ http.ResponseWriter, r *http.Request) {
			if requests.Add(1) == 1 {
				time.Sleep(10 * time.Minute)
				return
			}
			for n := int64(1); n > 0; received.Add(n) {
				time.Sleep(16 * time.Second)
				n, _ = io.CopyN(io.Discard, r.Body, 256<<10)
			}
			time.Sleep(2 * time.Minute) // as if the last 2 MiB had been in the socket's buffer
		})
		var uploads sync.WaitGroup
		data := make([]byte, 16<<20)
		for range 4 {
			uploads.Go(func() {
				if err := b.Put(t.Context(), "data/x", data); err != nil {
					t.Error(err)
				}
			})
		}
		if uploads.Wait(); requests.Load() != 5 || received.Load() != 64<<20 {
			t.Errorf("%d bytes in %d requests", received.Load(), requests.Load())
		}
	})
}

// A pack takes 17 minutes at 16 KiB/s, and a task is restarted after 10 without progress.
func TestSlowUploadOfAPackShowsProgress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, err := Init(t.Context(), newLockingBucket(), InitOptions{})
		ok(t, err)
		r.b = pipedS3(t, "", func(_ http.ResponseWriter, r *http.Request) {
			for n := int64(1); n > 0; n, _ = io.CopyN(io.Discard, r.Body, 256<<10) {
				time.Sleep(16 * time.Second)
			}
		})
		last, longest := time.Now(), time.Duration(0)
		w := r.newPackWriter(t.Context(), &Index{Volume: "db", ID: "1"}, func() { last, longest = time.Now(), max(longest, time.Since(last)) })
		w.add(make([]byte, packBytes))
		if ok(t, w.finish(nil)); longest == 0 || longest > time.Minute {
			t.Errorf("the longest time without progress is %v", longest)
		}
	})
}

// Only a refusal to list versions means that a repository is not immutable.
func TestFailedListingOfVersionsIsAnError(t *testing.T) {
	for code, want := range map[int]Cause{400: "", 403: "", 404: "", 405: "", 501: "", 429: Unreachable, 500: Unreachable, 503: Unreachable} {
		synctest.Test(t, func(t *testing.T) {
			b := pipedS3(t, "", func(w http.ResponseWriter, _ *http.Request) {
				http.Error(w, "<Error><Code>Other</Code></Error>", code)
			})
			if _, _, err := immutableRecords(t.Context(), b); Outside(err) != want || (err == nil) != (want == "") {
				t.Errorf("status %d: %v", code, err)
			}
		})
	}
}

func TestListingIsProportionalToTheResponse(t *testing.T) {
	const entry = "<Contents><Key>a</Key></Contents>"
	list := func(t *testing.T, size int) (keys int, err error) {
		page := "<ListBucketResult>" + strings.Repeat(entry, (size-100)/len(entry)) + "</ListBucketResult>"
		b := pipedS3(t, "", func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, page) })
		err = b.List(t.Context(), "", func(string) error { keys++; return nil })
		return keys, err
	}
	testenv.Proportional(t, 200<<10, maxReplyBytes, 200, func(size int) func() {
		return func() {
			if keys, err := list(t, size); err != nil || keys != (size-100)/len(entry) {
				t.Errorf("%d keys, %v", keys, err)
			}
		}
	})
	synctest.Test(t, func(t *testing.T) {
		if _, err := list(t, maxReplyBytes+200); err == nil || !strings.Contains(err.Error(), "limit of 8 MiB") {
			t.Errorf("beyond the limit: %v", err)
		}
	})
}

func TestS3Refusals(t *testing.T) {
	for _, c := range []struct {
		status     int
		code, says string
		kind       status.Kind
		cause      Cause
		requests   int64
	}{
		{403, "InvalidObjectState", "is archived", status.Unsupported, "", 1},
		{403, "PathStyleDomainForbidden", "?addressing=virtual", status.Invalid, "", 1},
		{400, "EntityTooLarge", "the reason", status.Unsupported, "", 1},
		{501, "Other", "the reason", status.Unsupported, "", 1},
		{403, "AccessDenied", "the reason", status.Permission, Denied, 1},
		{403, "Other", "the reason", status.Permission, Denied, 1},
		{403, "QuotaExceeded", "is full", status.NoSpace, Full, 1},
		{404, "NoSuchKey", "there is no", status.NotFound, "", 1},
		{400, "BadDigest", "BadDigest", status.Unavailable, Unreachable, s3Tries},
		{503, "SlowDown", "the reason", status.Unavailable, Unreachable, s3Tries},
	} {
		synctest.Test(t, func(t *testing.T) {
			var requests atomic.Int64
			b := pipedS3(t, "", func(w http.ResponseWriter, _ *http.Request) {
				requests.Add(1)
				http.Error(w, "<Error><Code>"+c.code+"</Code><Message>the reason</Message></Error>", c.status)
			})
			_, err := b.Get(t.Context(), "data/x")
			if status.Of(err) != c.kind || Outside(err) != c.cause || !strings.Contains(err.Error(), c.says) || requests.Load() != c.requests {
				t.Errorf("%v: after %d requests, %v (%s)", c, requests.Load(), err, Outside(err))
			}
			if err := b.Remove(t.Context(), "data/x"); (err == nil) != (c.kind == status.NotFound) {
				t.Errorf("%v: Remove returns %v", c, err)
			}
		})
	}
}

func TestS3Addressing(t *testing.T) {
	for query, want := range map[string]string{"": "s3.invalid/disks/x", "?addressing=path": "s3.invalid/disks/x", "?addressing=virtual": "disks.s3.invalid/x"} {
		b := pipedS3(t, query, func(w http.ResponseWriter, r *http.Request) {
			http.ServeContent(w, r, "", time.Now(), strings.NewReader(r.Host+r.URL.Path))
		})
		if got, err := b.Get(t.Context(), "x"); string(got) != want {
			t.Errorf("%q asks for %s: %v", query, got, err)
		}
	}
	clearAWS(t, map[string]string{"config": "[default]\naws_access_key_id = id\naws_secret_access_key = s\ns3 =\n  addressing_style = virtual\n"})
	for given, want := range map[string]string{
		"http://s3.invalid": "http://s3.invalid?addressing=virtual", "http://s3.invalid?addressing=path": "http://s3.invalid?addressing=path",
		"http://127.0.0.1": "http://127.0.0.1", "http://127.0.0.1?addressing=virtual": "", "http://s3.invalid?addressing=dns": "",
	} {
		t.Setenv("AWS_ENDPOINT_URL", given)
		if c, err := S3ConfigFromEnv(); c.Endpoint != want || (err != nil) != (want == "") {
			t.Errorf("%s is registered as %q: %v", given, c.Endpoint, err)
		}
	}
}

func TestS3KeepsItsConnections(t *testing.T) {
	const concurrent = 32
	var arrived sync.WaitGroup
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		arrived.Done()
		arrived.Wait()
		serveDigits(w, r)
	}))
	defer server.Close()
	proxy, err := s3lab.StartProxy(server.URL)
	ok(t, err)
	defer func() { ok(t, proxy.Close()) }()
	b, err := OpenS3With("s3://disks", S3Config{Endpoint: proxy.URL, Region: "r", AccessKey: "id", SecretKey: "s"})
	ok(t, err)
	for range 2 {
		var reads sync.WaitGroup
		arrived.Add(concurrent)
		for range concurrent {
			reads.Go(func() {
				if got, err := b.getRange(t.Context(), "x", "", 2, make([]byte, 3)); !bytes.Equal(got, []byte("234")) {
					t.Error(got, err)
				}
			})
		}
		reads.Wait()
	}
	if got := proxy.Take(); got != (s3lab.Counts{Connections: concurrent, Requests: 2 * concurrent, Downloaded: 6 * concurrent}) {
		t.Errorf("%+v", got)
	}
}
