// This file records requests in the node's audit log.

package api

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/meta/audit"
	"github.com/cairnstore/cairn/netplane/keyring"
)

// maxFailureBytes is how much of an error response is kept for its line.
const maxFailureBytes = 8 << 10

// auditedResponse observes the response to one request.
type auditedResponse struct {
	http.ResponseWriter
	log     *audit.Log
	r       *http.Request
	who     *keyring.Peer // nil until the caller is authenticated
	dryRun  bool          // the request's body asks for one
	code    int
	failure []byte // the beginning of the body, if code is an error
}

type auditedKey struct{}

// audited gives each request to the API a line. It must wrap every handler that can refuse one.
func (s *Server) audited(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		a := &auditedResponse{ResponseWriter: w, log: s.audit, r: r}
		next.ServeHTTP(a, r.WithContext(context.WithValue(r.Context(), auditedKey{}, a)))
		switch {
		case a.code == 0:
			a.record("the client disconnected")
		case a.code >= http.StatusBadRequest:
			var f Failure
			if json.Unmarshal(a.failure, &f) != nil {
				f.Error.Text = http.StatusText(a.code)
			}
			a.record(fmt.Sprintf("%d %s", a.code, f.Error.Text))
		}
	})
}

// identified must be called when a request's caller is authenticated. It names the caller in the
// request's line, and makes the calls with r.Context() carry the client's address.
func (s *Server) identified(r *http.Request, who keyring.Peer) {
	if a, ok := r.Context().Value(auditedKey{}).(*auditedResponse); ok && a.who == nil {
		a.who = &who
		*r = *r.WithContext(audit.ForClient(r.Context(), s.keys, who, r.RemoteAddr)) // a copy that audited has made
	}
}

// markDryRun records a request as one that changes nothing.
func markDryRun(r *http.Request) {
	if a, ok := r.Context().Value(auditedKey{}).(*auditedResponse); ok {
		a.dryRun = true
	}
}

// Unwrap gives http.ResponseController access to the connection.
func (a *auditedResponse) Unwrap() http.ResponseWriter { return a.ResponseWriter }

// WriteHeader implements http.ResponseWriter. It records a success at once, because a stream may
// never end.
func (a *auditedResponse) WriteHeader(code int) {
	if a.code == 0 {
		switch a.code = code; {
		case code >= http.StatusBadRequest:
		case code == http.StatusAccepted, a.Header().Get("Content-Type") == "text/event-stream":
			a.record(audit.Started)
		default:
			a.record(audit.Done)
		}
	}
	a.ResponseWriter.WriteHeader(code)
}

// Write implements http.ResponseWriter.
func (a *auditedResponse) Write(b []byte) (int, error) {
	if a.code == 0 {
		a.WriteHeader(http.StatusOK)
	}
	if a.code >= http.StatusBadRequest {
		a.failure = append(a.failure, b[:min(len(b), maxFailureBytes-len(a.failure))]...)
	}
	return a.ResponseWriter.Write(b)
}

// record writes the request's line. The query string and the body are left out, because they may
// contain secrets. No request is an audit.Change, because the calls that it causes have their own lines.
func (a *auditedResponse) record(outcome string) {
	r, failed := a.r, a.code >= http.StatusBadRequest
	path, isAPI := strings.CutPrefix(r.URL.Path, prefix)
	if !isAPI && a.code != http.StatusForbidden || !failed && (a.who == nil || strings.HasPrefix(path, "/typed/")) {
		return // public files and keystrokes
	}
	var e audit.Entry
	if a.who != nil {
		e = audit.By(*a.who, nil)
	}
	if name, ok := strings.CutPrefix(path, "/host-tokens/"); ok && name != "" {
		path, outcome = "/host-tokens/"+shownToken(name), strings.ReplaceAll(outcome, "/"+name, "/"+shownToken(name))
	}
	e.From, e.Ask, e.Of, e.Outcome = r.RemoteAddr, "HTTP "+r.Method, path, outcome
	dryRun := a.dryRun || slices.Equal(r.URL.Query()["only"], []string{"command"})
	if dryRun {
		e.Ask += audit.DryRun
	}
	switch {
	case a.who == nil:
		a.log.RecordStranger(e)
	case (r.Method == http.MethodGet || dryRun) && a.code != http.StatusForbidden:
		a.log.Record(audit.Read, e)
	default:
		a.log.Record(audit.Attempt, e)
	}
}
