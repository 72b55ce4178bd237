package idp

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"net/url"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
)

func TestGroupsScopeOnlyIfTheProviderHasIt(t *testing.T) {
	for _, c := range []struct {
		supported, configured []string
		want                  string
	}{
		{[]string{"openid", "profile", "email", "offline_access"}, nil, "openid profile email"},
		{nil, nil, "openid profile email"},
		{[]string{"openid", "groups"}, nil, "openid profile email groups"},
		{[]string{"openid"}, []string{"groups"}, "openid groups"},
		{[]string{"openid", "groups"}, []string{}, "openid"},
	} {
		s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			_ = json.NewEncoder(w).Encode(claims{"issuer": "http://" + r.Host, "authorization_endpoint": "http://" + r.Host, "scopes_supported": c.supported}) // the client reports a failure
		}))
		page, err := (&Provider{OIDC: &config.OIDC{Issuer: s.URL, Scopes: c.configured}}).LoginURL(t.Context(), Attempt{})
		s.Close()
		if u, _ := url.Parse(page); err != nil || u.Query().Get("scope") != c.want {
			t.Errorf("%+v: %s, %v", c, page, err)
		}
	}
}

// Google sends no groups, so its users are mapped by their addresses.
func TestAddressAsGroupMustBeVerified(t *testing.T) {
	p := &Provider{OIDC: &config.OIDC{UserClaim: "sub", GroupsClaim: "email", Groups: []config.OIDCGroup{{Name: "ann@example.com", Role: "admin"}}}}
	for _, verified := range []bool{true, false} {
		if _, err := p.userOf("1", claims{"sub": "1", "email": "ann@example.com", "email_verified": verified}); (err == nil) != verified {
			t.Errorf("verified %v: %v", verified, err)
		}
	}
}
