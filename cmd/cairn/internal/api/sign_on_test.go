package api_test

import (
	"crypto/ed25519"
	"encoding/pem"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/userops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/api"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/metanode"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/proto/pb"
)

const finishSignOn = "/login/sso/finish"

var asConsole = []string{"Cairn-Session", "secret"}

var signOnNodes atomic.Int32

// signOnNode is a metadata node with an identity provider, and its console under a sub-path.
type signOnNode struct {
	cluster
	t        *testing.T
	provider *provider
	cfg      *config.MetaNode
	node     *metanode.Node
}

func (n *signOnNode) must(err error) {
	n.t.Helper()
	if err != nil {
		n.t.Fatal(err)
	}
}

func (n *signOnNode) until(what string, holds func() bool) {
	n.t.Helper()
	for deadline := time.Now().Add(2 * time.Minute); !holds(); time.Sleep(50 * time.Millisecond) {
		if time.Now().After(deadline) {
			n.t.Fatalf("timed out waiting until %s", what)
		}
	}
}

func newSignOnNode(t *testing.T) *signOnNode {
	dir, n := t.TempDir(), &signOnNode{t: t, provider: newProvider(t)}
	ip := fmt.Sprintf("127.83.%d.%d", os.Getpid()%256, 1+signOnNodes.Add(1)%250) // used by no other test
	self, web := config.Peer{ID: "m1", API: ip + ":17100", Raft: ip + ":17101"}, ip+":17103"
	n.url = "http://" + web + "/cairn/"
	oidc := &config.OIDC{Issuer: n.provider.URL, ClientID: "cairn", ClientSecretFile: filepath.Join(dir, "secret"), CAFile: filepath.Join(dir, "ca"), SessionLasts: time.Hour,
		Groups: []config.OIDCGroup{{Name: "admins", Role: "admin"}, {Name: "staff", Role: "viewer"}, {Name: "acme", Tenant: "acme"}}}
	n.must(os.WriteFile(oidc.ClientSecretFile, []byte("\ufeff"+clientSecret+"\r\n"), 0o600))
	n.must(os.WriteFile(oidc.CAFile, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: n.provider.Certificate().Raw}), 0o600))
	n.cfg = &config.MetaNode{ID: self.ID, Dir: filepath.Join(dir, "meta"), Cluster: "c", API: self.API, Raft: self.Raft, Peers: []config.Peer{self}, TimeoutMs: 100, HTTP: web, HTTPURL: n.url, OIDC: oidc}
	n.start()
	n.admin = &admin.Session{Meta: metaclient.New(metaclient.Config{Addrs: []string{self.API}, Who: "test"}), Say: t.Logf}
	t.Cleanup(func() { n.must(n.admin.Meta.Close()); n.must(n.node.Close()) })
	n.until("authentication is required", func() bool {
		return n.admin.Do(t.Context(), &pb.Command{Op: &pb.Command_ChangeTrust{ChangeTrust: &pb.ChangeTrust{Mode: "require"}}}) == nil
	})
	return n
}

func (n *signOnNode) start() {
	node, err := metanode.Start(n.cfg, slog.New(slog.DiscardHandler), api.Serve)
	n.must(err)
	n.node = node
}

// restart changes the settings while the node is stopped.
func (n *signOnNode) restart(change func()) {
	n.must(n.node.Close())
	change()
	n.start()
}

func (n *signOnNode) awaitUsers(names ...string) {
	n.t.Helper()
	n.until("the users are "+strings.Join(names, ", "), func() bool {
		users, err := userops.Users(n.admin).List(n.t.Context())
		return err == nil && slices.EqualFunc(users, names, func(u userops.User, name string) bool { return u.Name == name })
	})
}

func (b *browser) wantNoSignOn(code int, path string, body any, says string) {
	b.t.Helper()
	var f api.Failure
	b.want(code, "POST", path, body, &f, asConsole...)
	if !strings.Contains(f.Error.Text, says) || strings.Contains(f.Error.Text, clientSecret) {
		b.t.Errorf("got %q, want %q and no secret", f.Error.Text, says)
	}
	b.want(401, "GET", "/me", nil, nil, asConsole...)
}

func TestSignOnRefusesTokens(t *testing.T) {
	t.Parallel()
	n := newSignOnNode(t)
	b, p := n.browser(t, ""), n.provider
	for _, c := range []struct {
		claims claims
		says   string
	}{
		{claims{"groups": []any{"Admins", claims{}}}, "none of your groups is mapped"},
		{claims{"groups": nil}, "sent no groups"},
		{claims{"groups": nil, "sub": "2"}, "another user"},
		{claims{"groups": nil, "_claim_names": claims{}}, "too many groups"},
		{claims{"email": nil}, "oidc.user_claim"},
		{claims{"email_verified": false}, "not verified"},
		{claims{"nonce": "other"}, "not issued for this login"},
		{claims{"azp": "other"}, "not issued for this login"},
		{claims{"aud": "other"}, "audience"},
		{claims{"iss": p.URL + "/other"}, "different provider"},
		{claims{"exp": 1}, "expired"},
	} {
		b.wantNoSignOn(403, finishSignOn, p.visit(b, c.claims), c.says)
	}
	b.wantNoSignOn(404, finishSignOn, p.visit(b, claims{"groups": "acme"}), "no tenant")
	_, p.key, _ = ed25519.GenerateKey(nil)
	b.wantNoSignOn(403, finishSignOn, p.visit(b, nil), "signature")
	n.awaitUsers()
}

func TestSignOnIsBoundToItsBrowser(t *testing.T) {
	t.Parallel()
	n := newSignOnNode(t)
	b, other := n.browser(t, ""), n.browser(t, "")
	back := n.provider.visit(b, nil)
	other.wantNoSignOn(403, finishSignOn, back, "not started in this browser")
	own := n.provider.visit(other, nil)
	other.wantNoSignOn(403, finishSignOn, back, "not started in this browser")
	other.wantNoSignOn(403, finishSignOn, api.SignOnReturn{State: own.State, Code: back.Code}, "refused the login's code")
	other.wantNoSignOn(403, finishSignOn, api.SignOnReturn{State: n.provider.visit(other, nil).State, Error: "invalid_client", ErrorDescription: "no `scope`\n" + strings.Repeat("x", 1000)},
		`("invalid_client": "no 'scope'\n`+strings.Repeat("x", 289)+`")`)
	b.want(403, "POST", finishSignOn, back, nil, "Cairn-Session", "of another port")
	b.want(400, "POST", finishSignOn, back, nil)
	b.want(200, "POST", finishSignOn, back, nil, asConsole...)
	b.want(403, "POST", finishSignOn, back, nil, asConsole...)
}

func TestSignOnWithWrongSettings(t *testing.T) {
	t.Parallel()
	n := newSignOnNode(t)
	b, p := n.browser(t, ""), n.provider
	p.endpoints.Store(claims{"authorization_endpoint": "javascript:1"})
	b.wantNoSignOn(503, "/login/sso", nil, "does not use https")
	p.endpoints.Store(claims{"token_endpoint": "ftp://" + p.Listener.Addr().String()})
	b.wantNoSignOn(503, finishSignOn, p.visit(b, nil), "does not use https")
	p.endpoints.Store(claims{})
	n.must(os.WriteFile(n.cfg.OIDC.ClientSecretFile, []byte(clientSecret+"-old"), 0o600))
	b.wantNoSignOn(403, finishSignOn, p.visit(b, nil), "check oidc.client_id")
	n.restart(func() { n.cfg.OIDC.ClientSecretFile = clientSecret })
	b.wantNoSignOn(503, finishSignOn, p.visit(b, nil), "cannot read oidc.client_secret_file")
	n.restart(func() { n.cfg.OIDC.CAFile = "" })
	b.wantNoSignOn(503, "/login/sso", nil, "oidc.ca_file")
}

func TestSignOnEndsWithItsMapping(t *testing.T) {
	t.Parallel()
	n := newSignOnNode(t)
	token, err := userops.Users(n.admin).APIToken(t.Context(), userops.NewCredential{Name: "ann", Role: "operator"})
	n.must(err)
	ann, vic := n.browser(t, ""), n.browser(t, "")
	var me api.Me
	ann.want(200, "POST", finishSignOn, n.provider.visit(ann, nil), &me, asConsole...)
	if me.Name != "sso:ann" || me.Role != "admin" || me.May["createAPIToken"] || !me.May["removeUser"] {
		t.Errorf("logged in as %+v", me)
	}
	for _, path := range []string{"/users", "/api-tokens", "/hosts/token", "/meta/token", "/users/ann"} {
		ann.want(403, "POST", path, nil, nil, asConsole...)
	}
	vic.want(200, "POST", finishSignOn, n.provider.visit(vic, claims{"email": "vic", "groups": "staff"}), nil, asConsole...)
	n.awaitUsers("ann", "sso:ann", "sso:vic")

	n.provider.Close()
	n.restart(func() { n.cfg.OIDC.Groups[0].Role = "operator" })
	ann.wantNoSignOn(503, "/login/sso", nil, "log in with a token")
	n.awaitUsers("ann", "sso:vic")
	vic.want(200, "GET", "/users", nil, nil, asConsole...)
	ann.want(200, "POST", "/login", api.Login{Token: token}, nil, asConsole...)

	n.restart(func() { n.cfg.OIDC = nil })
	vic.wantNoSignOn(404, "/login/sso", nil, "no single sign-on")
	ann.want(200, "GET", "/me", nil, nil, asConsole...)
}

func TestSignOnAccessIsWithdrawn(t *testing.T) {
	t.Parallel()
	n := newSignOnNode(t)
	n.must(userops.Tenants(n.admin).Create(t.Context(), userops.CreateTenant{Name: "acme"}))
	ann, tim, again := n.browser(t, ""), n.browser(t, ""), n.browser(t, "")
	ann.want(200, "POST", finishSignOn, n.provider.visit(ann, nil), nil, asConsole...)
	tim.want(200, "POST", finishSignOn, n.provider.visit(tim, claims{"email": "Tim", "groups": "acme"}), nil, asConsole...)
	ann.want(409, "DELETE", "/users/sso:tim", nil, nil, asConsole...)
	ann.want(409, "DELETE", "/users/sso:tim?ifExists=true", nil, nil, asConsole...)
	again.wantNoSignOn(403, finishSignOn, n.provider.visit(again, claims{"groups": "other"}), "none of your groups")
	n.awaitUsers("acme/sso:Tim")
}

func TestSignOnAccessFollowsTheSubject(t *testing.T) {
	t.Parallel()
	n := newSignOnNode(t)
	ann, bob, other := n.browser(t, ""), n.browser(t, ""), n.browser(t, "")
	ann.want(200, "POST", finishSignOn, n.provider.visit(ann, nil), nil, asConsole...)
	bob.want(200, "POST", finishSignOn, n.provider.visit(bob, claims{"email": "bob"}), nil, asConsole...)
	for _, c := range []claims{{"sub": "namesake", "groups": "other"}, {"sub": "bob", "email": "renamed", "groups": "other"}} {
		other.wantNoSignOn(403, finishSignOn, n.provider.visit(other, c), "none of your groups")
	}
	if users, err := userops.Users(n.admin).List(t.Context()); err != nil || len(users) != 1 || users[0].Name != "sso:ann" {
		t.Errorf("the sessions are %+v, %v", users, err)
	}
}
