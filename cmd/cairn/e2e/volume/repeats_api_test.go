package volume_test

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/local"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/proto/pb"
)

// apiUser sends requests to one metadata node.
type apiUser struct {
	t           *testing.T
	node, token string
}

type apiReply struct {
	code int
	body string
	http.Header
}

// send takes the method, the path and the body in one line. It may be called from any goroutine.
func (u apiUser) send(line string, headers ...string) apiReply {
	parts := strings.SplitN(line+" ", " ", 3)
	r, err := http.NewRequest(parts[0], "http://"+u.node+"/api/v1"+parts[1], strings.NewReader(parts[2]))
	if err != nil {
		return apiReply{body: err.Error()}
	}
	r.Close = true
	for pair := range slices.Chunk(append(headers, "Authorization", "Bearer "+u.token, "Content-Type", "application/json"), 2) {
		r.Header.Set(pair[0], pair[1])
	}
	res, err := http.DefaultClient.Do(r)
	if err != nil {
		return apiReply{body: err.Error()}
	}
	body, err := io.ReadAll(res.Body)
	if err = errors.Join(err, res.Body.Close()); err != nil {
		return apiReply{body: err.Error()}
	}
	return apiReply{res.StatusCode, string(body), res.Header}
}

func (u apiUser) want(code int, line string, headers ...string) apiReply {
	u.t.Helper()
	r := u.send(line, headers...)
	if r.code != code {
		u.t.Errorf("%s %q: %d instead of %d: %s", line, headers, r.code, code, r.body)
	}
	return r
}

// twoNodes starts a cluster, and returns an administrator at two of its nodes.
func twoNodes(t *testing.T) (c *testkit.Cluster, a, b apiUser, meta *metaclient.Client) {
	testenv.Long(t)
	c = testkit.Up(t, testkit.Dir(t), "--hosts", "1", "--meta-nodes", "3", "--store-size", "1G")
	l, err := local.Open(c.Dir)
	c.Must(err)
	meta = metaclient.New(metaclient.Config{Addrs: l.MetaAddrs()})
	t.Cleanup(func() { c.Must(meta.Close()) })
	token := c.OK("api", "token", "ci", "--role", "admin")
	a, b = apiUser{t, l.Meta[0].HTTP, token}, apiUser{t, l.Meta[1].HTTP, token}
	a.awaitLogin()
	b.awaitLogin()
	return c, a, b, meta
}

func (u apiUser) awaitLogin() {
	testkit.Until(u.t, "the node accepts the token", func() bool { return u.send("GET /volumes").code == 200 })
}

func TestLongIdempotencyKey(t *testing.T) {
	c, a, b, meta := twoNodes(t)
	const key, create, newToken = "Idempotency-Key", `POST /volumes {"name":"v","sizeBytes":8388608}`, `POST /api-tokens {"name":"other","role":"admin"}`
	replays := func(first apiReply, line string, headers ...string) {
		t.Helper()
		if r := b.want(first.code, line, headers...); r.body != first.body || r.Get("Idempotent-Replayed") != "true" || first.Get("Idempotent-Replayed") != "" {
			t.Errorf("%s: %+v, and then %+v", line, first, r)
		}
	}
	a.want(200, strings.Replace(create, "/volumes", "/volumes?only=command", 1), key, "1")
	created := a.want(200, create, key, "1")
	replays(created, `POST /volumes {"sizeBytes": 8388608, "name": "v"}`, key, "1")
	b.want(422, `POST /volumes {"name":"w","sizeBytes":8388608}`, key, "1")
	b.want(400, create, key, strings.Repeat("k", 256))
	replays(a.want(409, create, key, "2"), create, key, "2")

	issued := a.want(200, newToken, key, "3")
	replays(issued, newToken, key, "3")
	for code, token := range map[int]string{409: testkit.Decode[struct{ Token string }](t, issued.body).Token, 422: c.OK("api", "token", "ci", "--role", "admin")} {
		u := apiUser{t, b.node, token} // another user has keys of their own, and another token cannot read the response
		u.awaitLogin()
		u.want(code, create, key, "1")
	}

	// The volume's lock keeps the first attempt waiting.
	lock := &pb.Command{Op: &pb.Command_LockObject{LockObject: &pb.LockObject{Kind: "volume", Name: "v", Attempt: []byte("test")}}}
	_, err := meta.Do(t.Context(), lock)
	c.Must(err)
	const remove = "DELETE /volumes/id:1"
	replies := make(chan apiReply)
	for _, u := range []apiUser{a, b} {
		go func() { replies <- u.send(remove, key, "4", "If-Match", "*") }()
	}
	if r := <-replies; r.code != 409 || r.Get("Retry-After") == "" {
		t.Errorf("during the first attempt: %+v", r)
	}
	lock.GetLockObject().Release = true
	_, err = meta.Do(t.Context(), lock)
	c.Must(err)
	replays(<-replies, remove, key, "4", "If-Match", "*")

	c.Kill()
	testkit.Up(t, c.Dir)
	b.awaitLogin()
	replays(created, create, key, "1")
	b.want(404, "GET /volumes/v")
}

func TestLongConditionalRequests(t *testing.T) {
	c, a, b, meta := twoNodes(t)
	twice := func(lines ...string) {
		for _, line := range lines {
			if got := a.want(200, line).Get("Cairn-Changed") + " " + b.want(200, line).Get("Cairn-Changed"); got != "true false" {
				t.Errorf("%s: Cairn-Changed is %s", line, got)
			}
		}
	}
	twice(`POST /tenants?ifNotExists=true {"name":"acme"}`, `POST /volumes?ifNotExists=true {"name":"acme.v","sizeBytes":8388608,"tenant":"acme"}`,
		`POST /vms?ifNotExists=true {"name":"acme.m","volume":"acme.v","tenant":"acme"}`, `POST /networks/lan?ifNotExists=true {"bridge":"br0"}`,
		`POST /policies/p?ifNotExists=true {"volumes":["acme.v"],"everySeconds":86400,"keep":{"last":2}}`,
		"PUT /images/base?ifNotExists=true&file=base.raw "+strings.Repeat("data", 4096))
	a.want(409, `POST /volumes?ifNotExists=true {"name":"acme.v","sizeBytes":4194304,"tenant":"acme"}`)
	a.want(400, "DELETE /volumes/acme.v?ifExists=maybe")
	a.want(400, `POST /tenants {"name":"other"}`, "If-Match", "*")
	for _, path := range []string{"/vms/acme.m", "/policies/p", "/hosts/host-1", "/placement", "/retention", "/compression"} {
		if tag := a.want(200, "GET "+path).Get("ETag"); tag == "" || tag != b.want(200, "GET "+path).Get("ETag") {
			t.Errorf("%s has no ETag, or a different one on each node", path)
		}
	}
	for list, path := range map[string]string{"/vms": "/vms/acme.m", "/policies": "/policies/p", "/volumes": "/volumes/acme.v"} {
		if tag := a.want(200, "GET "+path).Get("ETag"); !strings.Contains(a.want(200, "GET "+list).body, tag) {
			t.Errorf("%s lacks the ETag %s", list, tag)
		}
	}
	a.want(412, "DELETE /images/base", "Cairn-Seen", "0123")
	a.want(412, `POST /policies/removed {"volumes":["acme.v"],"everySeconds":86400,"keep":{"last":2}}`, "Cairn-Seen", "0123")
	twice("DELETE /policies/p?ifExists=true", "DELETE /vms/acme.m?ifExists=true", "DELETE /images/base?ifExists=true")

	a.want(409, "DELETE /vms/acme.m?ifExists=true&now=true")
	a.want(409, "DELETE /volumes/base?ifExists=true&now=true")

	// The minimum undelete period keeps what an operator deletes, but an administrator can do more.
	operator := apiUser{t, a.node, c.OK("api", "token", "otto", "--role", "operator")}
	operator.awaitLogin()
	c.OK("volume", "retention", "--minimum", "1d")
	c.OK("volume", "undelete", "base")
	c.OK("vm", "undelete", "acme.m")
	for _, line := range []string{"DELETE /vms/acme.m?ifExists=true&now=true", "DELETE /volumes/base?ifExists=true&now=true"} {
		operator.want(200, line)
		operator.want(200, line)
		a.want(409, line)
	}

	tenant := apiUser{t, b.node, c.OK("api", "token", "ann", "--tenant", "acme")}
	tenant.awaitLogin()
	tag := tenant.want(200, "GET /volumes/acme.v").Get("ETag")
	c.OK("volume", "attach", "acme.v") // this is not a setting
	codes := make([]int, 6)
	var wg sync.WaitGroup
	for i := range codes {
		wg.Go(func() {
			codes[i] = []apiUser{a, tenant}[i%2].send(fmt.Sprintf(`POST /volumes/acme.v {"tags":{"writer":"%d"}}`, i), "If-Match", tag).code
		})
	}
	wg.Wait()
	if slices.Sort(codes); !slices.Equal(codes, []int{200, 412, 412, 412, 412, 412}) {
		t.Errorf("concurrent writers with one ETag got %v", codes)
	}
	c.OK("volume", "detach", "acme.v")

	// Cairn-Seen does not wait for a running request, whose name stays reserved.
	c.OK("volume", "create", "acme.w", "--size", "8M", "--tenant", "acme")
	lock := &pb.Command{Op: &pb.Command_LockObject{LockObject: &pb.LockObject{Kind: "volume", Name: "acme.w", Attempt: []byte("test")}}}
	_, err := meta.Do(t.Context(), lock)
	c.Must(err)
	tenant.want(200, `POST /volumes/acme.w/rename {"name":"acme.x"}`, "Cairn-Seen", a.want(200, "GET /volumes/acme.w").Get("ETag"))
	c.Fails("conditional request", "volume", "rename", "acme.v", "acme.w")
	lock.GetLockObject().Release = true
	_, err = meta.Do(t.Context(), lock)
	c.Must(err)
	c.OK("volume", "rename", "acme.x", "acme.w")

	const remove = "DELETE /volumes/acme.v"
	tenant.want(412, remove, "If-Match", tag, "Idempotency-Key", "1") // which leaves the key unused
	tenant.want(200, remove, "If-Match", tag+", W/"+a.want(200, "GET /volumes/acme.v").Get("ETag"), "Idempotency-Key", "1")
	a.want(412, remove, "If-Match", "*")
	tenant.want(403, "DELETE /hosts/host-9?ifExists=true")
}
