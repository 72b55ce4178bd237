package idp

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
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

func TestReadingIsProportionalToTheResponse(t *testing.T) {
	discover := func(size int) error {
		s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			fmt.Fprintf(w, `{"issuer":"http://%[1]s","authorization_endpoint":"http://%[1]s","scopes_supported":[%s""]}`, r.Host, strings.Repeat(`"",`, (size-200)/3))
		}))
		defer s.Close()
		_, err := (&Provider{OIDC: &config.OIDC{Issuer: s.URL}}).LoginURL(t.Context(), Attempt{})
		return err
	}
	testenv.Proportional(t, 2<<10, maxResponse, 150, func(size int) func() {
		return func() {
			if err := discover(size); err != nil {
				t.Error(err)
			}
		}
	})
	if err := discover(2 * maxResponse); err == nil || !strings.Contains(err.Error(), "1 MiB") {
		t.Errorf("beyond the limit: %v", err)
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
