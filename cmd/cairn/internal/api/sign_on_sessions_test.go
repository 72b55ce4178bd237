package api

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
	"github.com/cairnstore/cairn/cmd/cairn/internal/idp"
)

// The fixture's session lasts for 8 hours from the start of virtual time.
func TestSignOnSessionFormatAndEnd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		st := testSessions("testdata/sessions-1-sign-on.json", sessionMaxAge)
		p := &idp.Provider{OIDC: &config.OIDC{Issuer: "https://id.example.com", ClientID: "cairn", Groups: []config.OIDCGroup{{Name: "admins", Role: "admin"}}}}
		time.Sleep(8*time.Hour - time.Second)
		_, s := st.find("COOKIE", "secret")
		if s == nil || !p.HasMapping(s.SignOn.Mapping) || !st.signOnKeys()["key"] {
			t.Fatalf("the session is %+v", s)
		}
		st.touch(s)
		time.Sleep(time.Second)
		if len(st.signOnKeys()) > 0 || st.has("COOKIE", "secret") {
			t.Error("an active session outlasts its time")
		}
	})
}

func TestSignOnAttemptExpires(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o, cookie := &signOn{key: "k"}, newAttemptCookie()
		state := o.attempt(cookie, "secret").State
		if _, err := o.resume(cookie, "secret", state); err != nil {
			t.Fatal(err)
		}
		time.Sleep(attemptLasts)
		for _, c := range []string{cookie, "9" + cookie} {
			if _, err := o.resume(c, "secret", state); err == nil {
				t.Errorf("the cookie %s is still accepted", c)
			}
		}
	})
}
