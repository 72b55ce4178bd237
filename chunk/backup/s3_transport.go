// This file makes each S3 request either complete or fail within a deadline.

package backup

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net/http"
	"sync"
	"time"

	"github.com/cairnstore/cairn/internal/lazy"
	"github.com/cairnstore/cairn/internal/linux"
)

const (
	s3Tries       = 10 // of one request, with pauses of up to a second
	s3Connections = 64 // kept open between requests

	// A request fails if it transfers less than s3Progress bytes in s3Patience.
	s3Patience = time.Minute
	s3Progress = 16 << 10

	socketBufferBytes = 4 << 20 // Linux's largest send buffer, by default
	maxReplyBytes     = 8 << 20 // of a response that is not an object; a full page of the longest keys has under 4 MiB
)

// s3Transport receives the whole response before it returns. minio-go repeats a request only until
// then, so this extends its retries to broken downloads and to each page of a listing.
type s3Transport struct{ via http.RoundTripper }

// Keys of a request's context.
type (
	dateKey     struct{} // a *time.Time for the date of the response
	receiverKey struct{} // a receiver
	progressKey struct{} // a func() that is called while the request transfers data
)

// receiver reads an object from a successful response. After an error it is called with another one.
type receiver func(resp *http.Response, body io.Reader) error

// RoundTrip implements http.RoundTripper.
func (t s3Transport) RoundTrip(req *http.Request) (*http.Response, error) {
	if !req.URL.Query().Has("location") {
		receive, _ := req.Context().Value(receiverKey{}).(receiver)
		return t.try(req, receive)
	}
	for tries := 1; ; tries++ { // minio-go repeats the question for the region only after an S3 error
		resp, err := t.try(req, nil)
		_, untrusted := errors.AsType[*tls.CertificateVerificationError](err)
		if err == nil || untrusted || tries == s3Tries || linux.Sleep(req.Context(), time.Duration(tries)*20*time.Millisecond) != nil {
			return resp, err
		}
	}
}

func (t s3Transport) try(req *http.Request, receive receiver) (*http.Response, error) {
	// An upload shows no progress while the socket's buffer drains, so it gets up to three times as long.
	patience := s3Patience + 2*s3Patience*time.Duration(min(max(req.ContentLength, 0), socketBufferBytes))/socketBufferBytes
	ctx, cancel := context.WithCancelCause(req.Context())
	defer cancel(nil)
	deadline := time.AfterFunc(patience, func() { cancel(fmt.Errorf("the request has stalled for %s", patience.Round(time.Second))) })
	defer deadline.Stop()
	extend := func() {
		deadline.Reset(patience)
		if progress, ok := ctx.Value(progressKey{}).(func()); ok {
			progress()
		}
	}
	if req = req.WithContext(ctx); req.ContentLength > 0 {
		upload := &watchedBody{from: req.Body, progress: extend}
		defer func() { _ = upload.Close() }() // net/http may read on, while the caller reuses the data
		req.Body = upload
	}
	resp, err := t.via.RoundTrip(req)
	if err != nil {
		return nil, err
	}
	if now, ok := ctx.Value(dateKey{}).(*time.Time); ok {
		*now, _ = http.ParseTime(resp.Header.Get("Date")) // zero if it is missing
	}
	var reply []byte
	body := &watchedBody{from: resp.Body, progress: extend}
	if receive != nil && (resp.StatusCode == http.StatusOK || resp.StatusCode == http.StatusPartialContent) {
		err = receive(resp, body)
	} else if reply, err = io.ReadAll(io.LimitReader(body, maxReplyBytes+1)); len(reply) > maxReplyBytes {
		err = fmt.Errorf("the response is larger than the limit of %d MiB", maxReplyBytes>>20)
	} else if err == nil {
		err = checkReply(req, resp, reply)
	}
	if err = errors.Join(err, body.Close()); err != nil {
		return nil, err
	}
	if req.URL.Query().Has("retention") { // Versity's gateway misnames the element
		reply = bytes.ReplaceAll(reply, []byte("ObjectLockRetention"), []byte("Retention"))
	}
	resp.Body = io.NopCloser(bytes.NewReader(reply))
	return resp, nil
}

var (
	errorElement   = lazy.Regexp(`<(\w+:)?Error\b`)
	listingElement = lazy.Regexp(`<(\w+:)?List`)
	transientCode  = lazy.Regexp(`<Code>(BadDigest|IncompleteBody|OperationAborted)<`)
)

// checkReply fails for the transient errors that minio-go does not know. It also fails for a web page,
// as from a load balancer, that would pass for a missing object or an empty listing, and so for damage.
func checkReply(req *http.Request, resp *http.Response, reply []byte) error {
	q := req.URL.Query()
	switch code := resp.StatusCode; {
	case code == http.StatusOK && (q.Has("list-type") || q.Has("versions")) && !listingElement().Match(reply),
		(code == http.StatusNotFound || code >= http.StatusBadGateway && code <= http.StatusGatewayTimeout) && len(reply) > 0 && !errorElement().Match(reply):
		return fmt.Errorf("the response (%s) is not from an S3 service: check the endpoint and any proxy in front of it", resp.Status)
	case code >= http.StatusBadRequest:
		if m := transientCode().FindSubmatch(reply); m != nil {
			return fmt.Errorf("the server reports %s", m[1])
		}
	}
	return nil
}

// watchedBody reports the progress of a body, and does not touch it after Close.
type watchedBody struct {
	progress func()

	mu    sync.Mutex    // guards the fields below
	from  io.ReadCloser // nil after Close
	bytes int           // since the last report
}

func (b *watchedBody) Read(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.from == nil {
		return 0, http.ErrBodyReadAfterClose
	}
	n, err := b.from.Read(p[:min(len(p), 256<<10)]) // a chunked body fills p before it returns
	if b.bytes += n; b.bytes >= s3Progress {
		b.bytes = 0
		b.progress()
	}
	return n, err
}

func (b *watchedBody) Close() (err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.from != nil {
		err, b.from = b.from.Close(), nil
	}
	return err
}
