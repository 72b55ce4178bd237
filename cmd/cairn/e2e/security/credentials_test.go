package security_test

import (
	"io"
	"net/http"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/userops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/local"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// loginHome is a home directory with a login.
type loginHome struct {
	t   *testing.T
	dir string
}

func newLoginHome(t *testing.T, n *testkit.Cluster, user ...string) loginHome {
	t.Helper()
	dir, err := os.MkdirTemp(n.Beside(""), "")
	if err != nil {
		t.Fatal(err)
	}
	h := loginHome{t, dir}
	h.ok("login", n.OK(append([]string{"user", "add"}, user...)...))
	return h
}

func (h loginHome) cairn(args ...string) testkit.Result {
	return testkit.Run(h.t, "env", append([]string{"HOME=" + h.dir, "XDG_CONFIG_HOME=", testkit.Binary(h.t)}, args...)...)
}

func (h loginHome) ok(args ...string) string {
	h.t.Helper()
	r := h.cairn(args...)
	if r.Status != 0 {
		h.t.Fatalf("cairn %v: status %d: %s", args, r.Status, r.Err)
	}
	return strings.TrimSpace(r.Out)
}

func (h loginHome) fails(says string, args ...string) {
	h.t.Helper()
	if r := h.cairn(args...); r.Status == 0 || !strings.Contains(r.Err, says) {
		h.t.Errorf("cairn %v: status %d, want a failure with %q: %s", args, r.Status, says, r.Err)
	}
}

func credentialsOf(t *testing.T, ok func(...string) string, name string, flags ...string) []userops.User {
	all := testkit.Decode[[]userops.User](t, ok(append([]string{"user", "ls", "-o", "json"}, flags...)...))
	return slices.DeleteFunc(all, func(u userops.User) bool { return name != "" && u.Name != name })
}

// tokenStatus returns the HTTP status of a request for the volumes with an API token.
func tokenStatus(t *testing.T, n *testkit.Cluster, token string) int {
	t.Helper()
	return getWithToken(t, n, token, "/volumes").StatusCode
}

func getWithToken(t *testing.T, n *testkit.Cluster, token, path string) *http.Response {
	t.Helper()
	l, err := local.Open(n.Dir)
	if err != nil {
		t.Fatal(err)
	}
	r, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+l.Meta[0].HTTP+"/api/v1"+path, nil)
	if err != nil {
		t.Fatal(err)
	}
	r.Header.Set("Authorization", "Bearer "+token)
	rep, err := (&http.Client{Timeout: time.Minute}).Do(r)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = rep.Body.Close() }) // it was only read
	return rep
}

func TestCredentialsCanBeNarrowedAndRevoked(t *testing.T) {
	t.Parallel()
	n := testkit.Up(t, testkit.Dir(t), "--hosts", "1", "--meta-nodes", "1")
	t.Run("role and logout", func(t *testing.T) { roleAndLogout(t, n) })
	t.Run("narrowed token", func(t *testing.T) { narrowedToken(t, n) })
	t.Run("tokens of a tenant user", func(t *testing.T) { tenantUserTokens(t, n) })
	t.Run("attach role", func(t *testing.T) { attachRoleCommands(t, n) })
}

func roleAndLogout(t *testing.T, n *testkit.Cluster) {
	desk, laptop := newLoginHome(t, n, "ann", "--role", "admin"), newLoginHome(t, n, "ann", "--role", "admin")
	token := laptop.ok("api", "token")
	n.Fails("cairn user set ann --role viewer", "user", "add", "ann", "--role", "viewer")
	unused := n.OK("user", "add", "ann", "--role", "admin")
	n.OK("user", "set", "ann", "--role", "viewer")
	desk.fails("may not do this", "volume", "create", "v", "--size", "16M")
	desk.fails("may not do this", "user", "set", "ann", "--role", "admin")

	pending := credentialsOf(t, n.OK, "ann", "--pending")
	if len(pending) != 1 || pending[0].Role != "viewer" {
		t.Fatalf("pending login tokens: %+v", pending)
	}
	n.OK("user", "revoke", pending[0].ID)
	desk.fails("revoked", "login", unused)

	laptop.ok("logout")
	left := credentialsOf(t, desk.ok, "ann")
	if len(left) != 2 || left[0].Kind != "login" || left[0].LastUsed == "" || left[1].Kind != "token" || left[1].LastUsed != "" {
		t.Fatalf("after a logout on one machine: %+v", left)
	}
	if code := tokenStatus(t, n, token); code != http.StatusOK || credentialsOf(t, n.OK, "ann")[1].LastUsed == "" {
		t.Errorf("the token gets status %d, or its use is not shown", code)
	}
	n.OK("api", "token", "other")
	other := credentialsOf(t, n.OK, "other")[0]
	if other.Kind != "token" {
		t.Errorf("an administrator's token for a name: %+v", other)
	}
	desk.fails("there is no credential", "user", "revoke", other.ID)
}

func narrowedToken(t *testing.T, n *testkit.Cluster) {
	cem := newLoginHome(t, n, "cem", "--role", "operator")
	token, kiosk := n.OK("api", "token", "cem"), newLoginHome(t, n, "cem")
	n.Fails("already has the role operator", "api", "token", "cem", "--role", "admin")
	n.OK("user", "set", "cem", "--role", "admin")
	own := credentialsOf(t, n.OK, "cem")
	if len(own) != 3 || own[0].Role != "admin" || own[1].Role != "viewer" || own[1].Kind != "narrowed" || own[2].Role != "viewer" {
		t.Fatalf("the credentials are %+v", own)
	}
	if r := n.Cairn("status"); strings.Contains(r.Out, "different roles") || tokenStatus(t, n, token) != http.StatusOK {
		t.Errorf("the token does not work, or is reported: %s", r.Out)
	}
	kiosk.fails("there is no credential", "user", "revoke", own[0].ID)
	n.OK("user", "set", "cem", "--role", "operator")
	cem.ok("user", "revoke", own[1].ID)
}

func tenantUserTokens(t *testing.T, n *testkit.Cluster) {
	n.OK("tenant", "create", "acme")
	bob := newLoginHome(t, n, "bob", "--tenant", "acme")
	newLoginHome(t, n, "eve", "--tenant", "acme")
	short, long := bob.ok("api", "token", "--key-valid", "1h"), bob.ok("api", "token", "--key-valid", "3650d")
	own := credentialsOf(t, bob.ok, "")
	if len(own) != 3 || own[1].Until >= own[0].Until || own[2].Until != own[0].Until || own[1].CreatedBy != own[0].ID {
		t.Fatalf("a tenant user's credentials: %+v", own)
	}
	bob.fails("there is no credential", "user", "revoke", credentialsOf(t, n.OK, "acme/eve")[0].ID)
	bob.ok("user", "revoke", own[1].ID)
	if a, b := tokenStatus(t, n, short), tokenStatus(t, n, long); a != http.StatusUnauthorized || b != http.StatusOK {
		t.Errorf("the revoked token gets status %d, and the other %d", a, b)
	}
	stream := getWithToken(t, n, long, "/changes")
	n.OK("user", "revoke", own[0].ID)
	if _, err := io.Copy(io.Discard, stream.Body); stream.StatusCode != http.StatusOK || err != nil {
		t.Errorf("the token's event stream has status %d, and does not end: %v", stream.StatusCode, err)
	}
	if code := tokenStatus(t, n, long); code != http.StatusUnauthorized {
		t.Errorf("a token of a revoked credential gets status %d", code)
	}
}

func attachRoleCommands(t *testing.T, n *testkit.Cluster) {
	n.OK("volume", "create", "held", "--size", "16M")
	n.OK("volume", "attach", "held")
	worker := newLoginHome(t, n, "worker", "--role", "attach")
	for _, line := range []string{"volume ls", "volume create w --size 16M", "volume rm held", "volume resize held --size 32M", "volume snapshot held", "vm ls", "events",
		"volume detach held", "volume detach held --force"} {
		worker.fails("user/worker may", strings.Fields(line)...)
	}
	if own := credentialsOf(t, worker.ok, ""); len(own) != 1 {
		t.Errorf("the role attach sees %+v", own)
	}
	worker.ok("logout")
	if left := credentialsOf(t, n.OK, "worker"); len(left) != 0 {
		t.Errorf("after its logout: %+v", left)
	}
}
