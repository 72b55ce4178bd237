// This file makes one HTTP request, and judges its response. download.go repeats requests.

package image

import (
	"bufio"
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	silenceMax    = time.Minute // for which a server may send nothing
	retryAfterMax = time.Minute // of a pause that a server asks for
	redirectsMax  = 10
	versionMax    = 256 // bytes of an ETag
)

var client = &http.Client{CheckRedirect: checkRedirect, Transport: &http.Transport{
	Proxy:                  http.ProxyFromEnvironment,
	DialContext:            (&net.Dialer{Timeout: 20 * time.Second}).DialContext,
	IdleConnTimeout:        silenceMax,
	MaxResponseHeaderBytes: 1 << 20,
	ForceAttemptHTTP2:      true,
	HTTP2:                  &http.HTTP2Config{SendPingTimeout: silenceMax / 2}, // or the next request would reuse a dead connection
}}

func checkRedirect(next *http.Request, earlier []*http.Request) error {
	next.Header.Del("Referer") // its query may be a signature
	if len(earlier) > redirectsMax {
		return fmt.Errorf("more than %d redirects", redirectsMax)
	}
	return nil
}

var errSilent = fmt.Errorf("the server has sent nothing for %.0f s", silenceMax.Seconds())

// transient is a failure of the network or the server, which another request may not meet.
type transient struct {
	error
	pause time.Duration // that the server has asked for
}

// IsHTTP reports whether path is an HTTP or HTTPS URL.
func IsHTTP(path string) bool {
	return strings.HasPrefix(path, "http://") || strings.HasPrefix(path, "https://")
}

// ShownPath returns an image's path for messages. A URL loses its user, password and query, which may
// be secrets.
func ShownPath(path string) string {
	scheme, _, ok := strings.Cut(path, "://")
	if !ok || strings.Contains(scheme, "/") || !strings.ContainsAny(path, "@?#") {
		return path
	}
	u, err := url.Parse(path)
	if err != nil {
		return scheme + "://…"
	}
	return (&url.URL{Scheme: u.Scheme, Host: u.Host, Path: u.Path}).String()
}

// response is a server's answer, whose first bytes can be examined before they are read. Every error
// of its Reader but io.EOF is transient.
type response struct {
	*http.Response
	*bufio.Reader
	close func()
}

// get requests a file from an offset on. The caller checks the status.
func get(ctx context.Context, path string, from int64) (*response, error) {
	req, err := http.NewRequest(http.MethodGet, path, nil)
	if err != nil || req.URL.Host == "" {
		return nil, status.Errorf(status.Invalid, "%s is not a valid URL: check its host and port, and percent-encode special characters", ids.ShellWord(ShownPath(path)))
	}
	req.Header.Set("Accept-Encoding", "identity") // the checksum covers the file's original bytes
	if from > 0 {
		req.Header.Set("Range", fmt.Sprintf("bytes=%d-", from))
	}
	ctx, cancel := context.WithCancelCause(ctx)
	silence := time.AfterFunc(silenceMax, func() { cancel(errSilent) })
	defer silence.Stop()
	rep, err := client.Do(req.WithContext(ctx))
	if failed, ok := errors.AsType[*url.Error](err); ok {
		err = cmp.Or(context.Cause(ctx), failed.Err) // without the URL, which may hold a secret
	}
	if err != nil {
		cancel(nil)
		return nil, transient{error: err}
	}
	body := &stickyReader{read: func(p []byte) (int, error) {
		silence.Reset(silenceMax) // only now, because a slow reader is not the server's fault
		defer silence.Stop()
		n, err := rep.Body.Read(p)
		if err != nil && err != io.EOF {
			err = transient{error: cmp.Or(context.Cause(ctx), err)}
		}
		return n, err
	}}
	return &response{rep, bufio.NewReaderSize(body, headBytes), func() {
		cancel(nil)
		_ = rep.Body.Close() // reading reports every error
	}}, nil
}

// failure returns the error that a status other than 200 stands for.
func (r *response) failure(name string) error {
	said := strings.TrimSpace(fmt.Sprintf("the server returned %d %s", r.StatusCode, http.StatusText(r.StatusCode)))
	switch code := r.StatusCode; {
	case code == http.StatusRequestTimeout, code == http.StatusTooManyRequests, code >= http.StatusInternalServerError:
		return transient{errors.New(said), r.retryAfter()}
	case code == http.StatusUnauthorized, code == http.StatusForbidden:
		return status.Errorf(status.Permission, "cannot download %s: %s; check the URL's credentials, and that it has not expired", name, said)
	}
	return status.Errorf(status.NotFound, "there is no image at %s: %s", name, said)
}

// retryAfter returns the pause that the server asks for (RFC 9110, 10.2.3), or at most 0.
func (r *response) retryAfter() time.Duration {
	value := r.Header.Get("Retry-After")
	if at, err := http.ParseTime(value); err == nil {
		return min(time.Until(at), retryAfterMax)
	}
	seconds, _ := strconv.ParseUint(value, 10, 32)
	return min(time.Duration(seconds)*time.Second, retryAfterMax)
}

// endsUnmarked reports whether only the end of the connection ends the body, so that a failure looks the same.
func (r *response) endsUnmarked() bool {
	return r.ProtoMajor == 1 && r.ContentLength < 0 && len(r.TransferEncoding) == 0
}

// versionOf identifies a file's content, or returns "". It covers the location after redirects, because
// two files can have the same validator. The query is left out: it often holds a signature that expires.
func versionOf(rep *response) string {
	validator, u := validatorOf(rep), rep.Request.URL
	if validator == "" {
		return ""
	}
	return fmt.Sprintf("%s %.8x", validator, sha256.Sum256([]byte(u.Hostname()+"/"+strings.TrimPrefix(u.Path, "/"))))
}

// validatorOf returns a header that changes with a file's content, or "". A modification time does only
// if its second was over when the server answered.
func validatorOf(rep *response) string {
	if tag := rep.Header.Get("ETag"); strings.HasPrefix(tag, `"`) && len(tag) <= versionMax { // not a weak one
		return tag
	}
	modified, err := http.ParseTime(rep.Header.Get("Last-Modified"))
	now, nerr := http.ParseTime(rep.Header.Get("Date"))
	if err != nil || nerr != nil || !now.After(modified) {
		return ""
	}
	return modified.UTC().Format(http.TimeFormat)
}

// continuesWith reports whether rep has the rest of the same file.
func (p Position) continuesWith(rep *response) bool {
	return rep.StatusCode == http.StatusPartialContent && p.Version != "" && versionOf(rep) == p.Version &&
		rep.Header.Get("Content-Range") == fmt.Sprintf("bytes %d-%d/%d", p.Offset, p.Size-1, p.Size)
}
