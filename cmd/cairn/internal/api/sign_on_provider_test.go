package api_test

import (
	"crypto/ed25519"
	"crypto/rand"
	"encoding/base64"
	"encoding/json"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/oauth2"

	"github.com/cairnstore/cairn/cmd/cairn/internal/api"
)

const clientSecret = "the-client-secret"

type claims = map[string]any

// provider is an identity provider that issues whatever a test asks for. The browser test uses a real one.
type provider struct {
	*httptest.Server
	key       ed25519.PrivateKey
	codes     sync.Map     // ID tokens, by code and PKCE challenge
	endpoints atomic.Value // claims that replace parts of its description
}

func newProvider(t *testing.T) *provider {
	public, key, _ := ed25519.GenerateKey(nil)
	p := &provider{key: key}
	p.endpoints.Store(claims{})
	p.Server = httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		code, body := http.StatusOK, claims{"issuer": p.URL, "authorization_endpoint": p.URL + "/auth", "token_endpoint": p.URL + "/token",
			"jwks_uri": p.URL + "/keys", "userinfo_endpoint": p.URL + "/user", "id_token_signing_alg_values_supported": []string{"EdDSA"}}
		maps.Copy(body, p.endpoints.Load().(claims))
		switch r.URL.Path {
		case "/keys":
			body = claims{"keys": []claims{{"kty": "OKP", "crv": "Ed25519", "x": base64.RawURLEncoding.EncodeToString(public)}}}
		case "/user":
			body = claims{"sub": "1"}
		case "/token":
			code, body = p.redeem(r)
		}
		w.Header().Set("Content-Type", "application/json")
		w.WriteHeader(code)
		_ = json.NewEncoder(w).Encode(body)
	}))
	p.StartTLS()
	t.Cleanup(p.Close)
	return p
}

func (p *provider) redeem(r *http.Request) (int, claims) {
	if secret := r.FormValue("client_secret"); secret != clientSecret {
		return http.StatusUnauthorized, claims{"error": "invalid_client", "error_description": "wrong secret " + secret}
	}
	token, found := p.codes.LoadAndDelete(r.FormValue("code") + oauth2.S256ChallengeFromVerifier(r.FormValue("code_verifier")))
	if !found {
		return http.StatusBadRequest, claims{"error": "invalid_grant"}
	}
	return http.StatusOK, claims{"access_token": "a", "token_type": "Bearer", "id_token": token}
}

// visit starts a login, and returns the parameters with which the browser comes back. The ID token is
// that of an administrator, apart from changes.
func (p *provider) visit(b *browser, changes claims) api.SignOnReturn {
	b.t.Helper()
	var start api.SignOnStart
	b.want(200, "POST", "/login/sso", nil, &start, asConsole...)
	to, err := url.Parse(start.URL)
	if err != nil {
		b.t.Fatal(err)
	}
	query := to.Query()
	c := claims{"iss": p.URL, "aud": "cairn", "sub": "1", "exp": time.Now().Add(time.Hour).Unix(), "nonce": query.Get("nonce"), "email": "ann", "groups": []string{"staff", "admins"}}
	if name, is := changes["email"].(string); is {
		c["sub"] = name
	}
	maps.Copy(c, changes)
	payload, _ := json.Marshal(c)
	encode := base64.RawURLEncoding.EncodeToString
	signed, code := encode([]byte(`{"alg":"EdDSA"}`))+"."+encode(payload), rand.Text()
	p.codes.Store(code+query.Get("code_challenge"), signed+"."+encode(ed25519.Sign(p.key, []byte(signed))))
	return api.SignOnReturn{State: query.Get("state"), Code: code}
}
