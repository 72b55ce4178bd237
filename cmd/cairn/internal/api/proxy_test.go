package api

import (
	"net/http/httptest"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
)

func TestCookieBehindProxy(t *testing.T) {
	s := &Server{cfg: &config.MetaNode{HTTPURL: "https://ops.example.com/cairn/"}}
	for _, c := range []struct {
		host, origin, target, path string
		secure                     bool
	}{
		{"ops.example.com", "", "/cairn/api/v1/login", "/cairn/", true},
		{"localhost:7103", "https://ops.example.com", "/api/v1/login", "/cairn/", true},
		{"localhost:7103", "http://localhost:7103", "/cairn/api/v1/login", "/cairn/", false},
		{"localhost:7103", "", "/api/v1/login", "/", false},
	} {
		r := httptest.NewRequest("POST", c.target, nil)
		r.Host = c.host
		r.Header.Set("Origin", c.origin)
		if got := s.newCookie(r, "n", "v", 1, false); got.Path != c.path || got.Secure != c.secure {
			t.Errorf("%+v: %v", c, got)
		}
	}
}
