// This file adapts the server to a reverse proxy that publishes it at http_url.

package api

import (
	"net/http"
	"net/url"
	"strings"
)

// underPublicPath serves next both under the path of http_url and without it. So a proxy need not
// rewrite paths, and clients that connect directly need not change theirs.
func (s *Server) underPublicPath(next http.Handler) http.Handler {
	base := s.cfg.PublicURL().Path
	stripped := http.StripPrefix(base, next)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("X-Accel-Buffering", "no") // nginx would hold back the events of streams
		if strings.HasPrefix(r.URL.Path, base+"/") {
			stripped.ServeHTTP(w, r)
		} else {
			next.ServeHTTP(w, r)
		}
	})
}

// newCookie returns a cookie that a browser sends neither to the proxy's other applications, nor
// without TLS if the proxy has it.
func (s *Server) newCookie(r *http.Request, name, value string, age int, secure bool) *http.Cookie {
	c := &http.Cookie{Name: name, Value: value, Path: "/", MaxAge: age, HttpOnly: true, SameSite: http.SameSiteStrictMode}
	public := s.cfg.PublicURL()
	origin, err := url.Parse(r.Header.Get("Origin")) // a proxy may replace the Host header
	proxied := public.Host != "" && (strings.EqualFold(r.Host, public.Host) || err == nil && strings.EqualFold(origin.Host, public.Host))
	if proxied || strings.HasPrefix(r.RequestURI, public.Path+"/") {
		c.Path = public.Path + "/"
	}
	c.Secure = secure || proxied && public.Scheme == "https"
	return c
}
