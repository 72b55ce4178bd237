// This file contains the browser security middleware, and writes JSON responses and errors.

package api

import (
	"encoding/json"
	"errors"
	"net"
	"net/http"
	"net/netip"
	"os"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/proto/status"
)

// prefix is the path prefix of the API. All other paths are files of the console.
const prefix = "/api/v1"

// contentSecurityPolicy lets a page load resources only from this node, and forbids inline scripts
// and framing.
const contentSecurityPolicy = "default-src 'self'; img-src 'self' data:; style-src 'self' 'unsafe-inline'; frame-ancestors 'none'; base-uri 'none'; form-action 'self'"

// protect rejects requests that other sites make a browser send, through DNS rebinding or from
// their own pages.
func (s *Server) protect(next http.Handler) http.Handler {
	across := http.NewCrossOriginProtection()
	across.SetDenyHandler(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		writeError(w, status.Errorf(status.Permission, "cross-origin request refused: open the console directly"))
	}))
	names := append([]string{"localhost"}, s.cfg.HTTPNames...)
	if h := s.cfg.PublicURL().Hostname(); h != "" {
		names = append(names, h)
		_ = across.AddTrustedOrigin(s.cfg.PublicURL().Scheme + "://" + s.cfg.PublicURL().Host) // the configuration has validated it
	}
	if h, err := os.Hostname(); err == nil {
		names = append(names, h)
	}
	if h, _, err := net.SplitHostPort(s.cfg.HTTP); err == nil {
		names = append(names, h)
	}
	inner := across.Handler(next)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		h := w.Header()
		h.Set("Content-Security-Policy", contentSecurityPolicy)
		h.Set("X-Content-Type-Options", "nosniff")
		h.Set("Referrer-Policy", "no-referrer")
		h.Set("Cross-Origin-Resource-Policy", "same-origin")
		if !allowedHost(r.Host, names) {
			writeError(w, status.Errorf(status.Permission, "unknown host name %q: use the node's IP address, or add the name to http_names in its configuration", r.Host))
			return
		}
		inner.ServeHTTP(w, r)
	})
}

// allowedHost reports whether a Host header refers to this node. IP addresses are always allowed,
// because only names can be rebound.
func allowedHost(host string, names []string) bool {
	if h, _, err := net.SplitHostPort(host); err == nil {
		host = h
	}
	host = strings.ToLower(strings.Trim(host, "[]"))
	if _, err := netip.ParseAddr(host); err == nil {
		return true
	}
	return slices.ContainsFunc(names, func(n string) bool { return strings.EqualFold(n, host) })
}

// Failure is the response to a request that was refused or failed.
type Failure struct {
	_ struct{} `doc:"the response to a request that was refused or failed"`

	Error struct {
		Kind string `json:"kind" doc:"machine-readable class of the error, at most two words"`
		Text string `json:"text" doc:"the text"`
	} `json:"error" doc:"the error"`
}

// httpCodes maps error kinds to HTTP status codes. Other kinds give 500.
var httpCodes = map[status.Kind]int{
	status.Invalid: http.StatusBadRequest, status.NotFound: http.StatusNotFound, status.Exists: http.StatusConflict, status.Held: http.StatusConflict,
	status.Fenced: http.StatusConflict, status.Conflict: http.StatusConflict, status.NoSpace: http.StatusInsufficientStorage, status.Unavailable: http.StatusServiceUnavailable,
	status.Shutdown: http.StatusServiceUnavailable, status.Permission: http.StatusForbidden, status.Unsupported: http.StatusNotImplemented,
	status.TooBig: http.StatusRequestEntityTooLarge, status.Timeout: http.StatusGatewayTimeout,
}

func failure(err error) (int, *Failure) {
	kind := status.Of(err)
	f := &Failure{}
	f.Error.Kind, f.Error.Text = kind.String(), status.Plain(err)
	code := httpCodes[kind]
	if refusal, ok := errors.AsType[notStarted](err); ok && refusal.code != 0 {
		code = refusal.code
	}
	if code == 0 {
		code = http.StatusInternalServerError
	}
	return code, f
}

func writeError(w http.ResponseWriter, err error) {
	code, f := failure(err)
	writeJSON(w, code, f)
}

func writeJSON(w http.ResponseWriter, code int, v any) {
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Cache-Control", "no-store")
	if code == http.StatusServiceUnavailable && w.Header().Get(replayedHeader) == "" {
		w.Header().Set("Retry-After", "1")
	}
	w.WriteHeader(code)
	enc := json.NewEncoder(w)
	enc.SetIndent("", "  ")
	_ = enc.Encode(v) // fails only if the client has disconnected
}

func errNoRoute(r *http.Request) error {
	return status.Errorf(status.NotFound, "there is no operation %s %s: see %s/openapi.json", r.Method, r.URL.Path, prefix)
}

// writeResult writes a successful response. The console gets it without indentation, which takes a
// third of a long list.
func writeResult(w http.ResponseWriter, r *http.Request, v any) {
	if v = withoutNulls(v); r.Header.Get(secretHeader) == "" {
		writeJSON(w, http.StatusOK, v)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Cache-Control", "no-store")
	_ = json.NewEncoder(w).Encode(v) // fails only if the client has disconnected
}
