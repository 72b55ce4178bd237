package api_test

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"net/http/cookiejar"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/backupops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/userops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/api"
	"github.com/cairnstore/cairn/cmd/cairn/internal/api/apitest"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/local"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	metaclient "github.com/cairnstore/cairn/meta/client"
	nbdclient "github.com/cairnstore/cairn/nbd/client"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
)

// cluster is an in-process `cairn up` cluster.
type cluster struct {
	url, login string
	admin      *admin.Session
}

func up(t *testing.T, insecure bool) *cluster {
	t.Helper()
	return upWith(t, 1, insecure)
}

func upWith(t *testing.T, hosts int, insecure bool) *cluster {
	t.Helper()
	dir := t.TempDir()
	ctx, cancel := context.WithCancel(context.Background())
	ready, done := make(chan local.Started, 1), make(chan error, 1)
	go func() {
		done <- local.Up(ctx, dir, local.Options{Hosts: hosts, Metas: 1, Stores: 1, StoreSize: "1G", Insecure: insecure, Who: "test", Say: t.Logf,
			Ready: func(s local.Started) { ready <- s }, Ending: func([]string) error { return nil }})
	}()
	t.Cleanup(func() {
		cancel()
		if err := <-done; err != nil {
			t.Errorf("the cluster's end: %v", err)
		}
	})
	select {
	case s := <-ready:
		l, err := local.Open(dir)
		if err != nil {
			t.Fatal(err)
		}
		c := &cluster{admin: &admin.Session{Meta: metaclient.New(metaclient.Config{Addrs: l.MetaAddrs(), Who: "test"}), Who: "test", Say: t.Logf}}
		t.Cleanup(func() {
			if err := c.admin.Meta.Close(); err != nil {
				t.Error(err)
			}
		})
		c.url, c.login, _ = strings.Cut(s.Console, "#login=")
		return c
	case err := <-done:
		done <- err
		t.Fatalf("the cluster did not start: %v", err)
	}
	return nil
}

// checked validates every response against the OpenAPI document.
var checked = apitest.NewTransport(api.Document())

// browser is one API client. It authenticates with a login cookie or a token.
type browser struct {
	t     *testing.T
	url   string
	token string
	http.Client
}

func (c *cluster) browser(t *testing.T, token string) *browser {
	t.Helper()
	jar, err := cookiejar.New(nil)
	if err != nil {
		t.Fatal(err)
	}
	return &browser{t, c.url + "api/v1", token, http.Client{Transport: checked, Jar: jar, Timeout: time.Minute}}
}

// ask sends a request, decodes the response into into, and returns the status code.
func (b *browser) ask(method, path string, body, into any, headers ...string) int {
	b.t.Helper()
	var r io.Reader
	if body != nil {
		text, err := json.Marshal(body)
		if err != nil {
			b.t.Fatal(err)
		}
		r = bytes.NewReader(text)
	}
	req, err := http.NewRequest(method, b.url+path, r)
	if err != nil {
		b.t.Fatal(err)
	}
	if body != nil {
		req.Header.Set("Content-Type", "application/json")
	}
	if b.token != "" {
		req.Header.Set("Authorization", "Bearer "+b.token)
	}
	for i := 0; i+1 < len(headers); i += 2 {
		if req.Header.Set(headers[i], headers[i+1]); headers[i] == "Host" {
			req.Host = headers[i+1]
		}
	}
	res, err := b.Do(req)
	if err != nil {
		b.t.Fatal(err)
	}
	defer func() {
		if err := res.Body.Close(); err != nil {
			b.t.Error(err)
		}
	}()
	text, err := io.ReadAll(res.Body)
	if err != nil {
		b.t.Fatal(err)
	}
	if into != nil {
		if err := json.Unmarshal(text, into); err != nil {
			b.t.Fatalf("%s %s: %v in %s", method, path, err, text)
		}
	}
	if res.StatusCode >= 500 {
		b.t.Logf("%s %s: %d %s", method, path, res.StatusCode, text)
	}
	return res.StatusCode
}

func (b *browser) want(status int, method, path string, body, into any, headers ...string) {
	b.t.Helper()
	var raw json.RawMessage
	if got := b.ask(method, path, body, &raw, headers...); got != status {
		b.t.Fatalf("%s %s: %d instead of %d: %s", method, path, got, status, raw)
	}
	if into != nil {
		if err := json.Unmarshal(raw, into); err != nil {
			b.t.Fatal(err)
		}
	}
}

// A user logs in with the one-time link that `cairn up` prints and manages a volume. The actions
// are logged under the user's name, a viewer may not perform them, and a removed user is locked
// out.
func TestLoginRolesAndRevocation(t *testing.T) {
	c := up(t, false)
	b := c.browser(t, "")
	b.want(401, "GET", "/volumes", nil, nil)
	var me api.Me
	if b.want(200, "GET", "/me?maybe=true", nil, &me); me.Role != "" || len(me.May) > 0 {
		t.Errorf("nobody is %+v", me)
	}
	b.want(200, "POST", "/login", api.Login{Token: c.login}, &me)
	if me.Name == "" || me.Role != "admin" || !me.May["createVolume"] {
		t.Errorf("logged in as %+v", me)
	}
	c.browser(t, "").want(403, "POST", "/login", api.Login{Token: c.login}, nil)

	var made []health.Volume
	b.want(200, "POST", "/volumes", volumeops.CreateVolume{Name: "v", SizeBytes: 64 << 20}, &made)
	b.want(409, "POST", "/volumes", volumeops.CreateVolume{Name: "v", SizeBytes: 64 << 20}, nil)
	var on volumeops.Attached
	b.want(200, "POST", "/volumes/v/attach", struct{}{}, &on)
	if len(made) != 1 || made[0].Name != "v" || on.URI == "" {
		t.Errorf("made %+v, attached %+v", made, on)
	}
	b.want(200, "POST", "/snapshots", map[string]any{"volumes": []string{"v"}, "name": "s"}, nil)
	b.want(200, "POST", "/volumes/v/detach", struct{}{}, nil)
	b.want(200, "GET", "/volumes/v/stats", nil, nil) // a detached volume has no I/O, which is not an error
	b.want(200, "GET", "/volumes/v/why", nil, nil)
	b.want(404, "GET", "/volumes/nothing/stats", nil, nil)
	b.want(200, "POST", "/volumes/v/snapshots/s/rollback", struct{}{}, nil)
	var line api.Line
	b.want(200, "DELETE", "/volumes/v?only=command", nil, &line)
	if line.Command != "cairn volume rm v" {
		t.Errorf("the command for it is %q", line.Command)
	}
	var tasks []api.Task
	if b.want(200, "GET", "/tasks", nil, &tasks); len(tasks) != 6 || tasks[4].State != "failed" || tasks[0].Command != "cairn volume rollback v@s" {
		t.Errorf("tasks: %+v", tasks)
	}
	var events []clusterops.Event
	if b.want(200, "GET", "/events?last=1", nil, &events); len(events) != 1 {
		t.Errorf("the last event is %+v", events)
	}
	b.want(200, "GET", "/events", nil, &events) // hosts add their own events at any time
	if !slices.ContainsFunc(events, func(e clusterops.Event) bool { return strings.Contains(e.What, "rolled back") && e.Who == me.Name }) {
		t.Errorf("%s did it, and the log says %+v", me.Name, events)
	}

	viewer := c.browser(t, c.token(t, "ann", "viewer"))
	viewer.want(200, "GET", "/summary", nil, nil)
	viewer.want(403, "POST", "/volumes", volumeops.CreateVolume{Name: "w", SizeBytes: 64 << 20}, nil)
	if viewer.want(200, "GET", "/me", nil, &me); me.Name != "ann" || me.May["createVolume"] || !me.May["volumes"] {
		t.Errorf("a viewer is %+v", me)
	}
	own := c.browser(t, c.ownToken(t, viewer.token))
	if own.want(200, "GET", "/me", nil, &me); me.Name != "ann" || me.Role != "viewer" {
		t.Errorf("her own other token is %+v's", me)
	}
	if err := userops.Users(c.admin).Remove(t.Context(), userops.RemoveUser{Name: "ann"}); err != nil {
		t.Fatal(err)
	}
	for end := time.Now().Add(10 * time.Second); viewer.ask("GET", "/volumes", nil, nil) != 401; {
		if time.Now().After(end) {
			t.Fatal("a removed person is still let in")
		}
	}
	own.want(401, "GET", "/volumes", nil, nil)
}

// Written data shows up in the chunk map, can be backed up to the node's repository, and is
// restored to a new volume.
func TestChunksAndBackups(t *testing.T) {
	c := up(t, false)
	b := c.browser(t, c.token(t, "ann", "operator"))
	open := func(name string) *nbdclient.Client {
		var on volumeops.Attached
		b.want(200, "POST", "/volumes/"+name+"/attach", struct{}{}, &on)
		dev, err := nbdclient.Dial(t.Context(), on.URI, nil)
		if err != nil {
			t.Fatal(err)
		}
		return dev
	}
	b.want(200, "POST", "/volumes", volumeops.CreateVolume{Name: "v", SizeBytes: 256 << 20}, nil)
	data, dev := bytes.Repeat([]byte{7}, 4096), open("v")
	for _, off := range []int64{0, 128 << 20, 192 << 20} {
		if _, err := dev.WriteAt(data, off); err != nil {
			t.Fatal(err)
		}
	}
	if err := errors.Join(dev.Flush(), dev.Close()); err != nil {
		t.Fatal(err)
	}
	var chunks []volumeops.Chunk
	if b.want(200, "GET", "/volumes/v/map?from=1&limit=1", nil, &chunks); len(chunks) != 1 || chunks[0].Offset != 128<<20 || chunks[0].Copies[0].Host != "host-1" {
		t.Errorf("the second chunk is %+v", chunks)
	}

	var all []backupops.Backup
	if b.want(200, "GET", "/backups", nil, &all); len(all) != 0 {
		t.Errorf("before the first backup: %+v", all)
	}
	var made backupops.Backup
	b.want(200, "POST", "/volumes/v/backups", struct{}{}, &made)
	viewer := c.browser(t, c.token(t, "bob", "viewer"))
	if viewer.want(200, "GET", "/backups?volume=v", nil, &all); len(all) != 1 || !reflect.DeepEqual(all[0], made) || made.Chunks != 3 {
		t.Errorf("made %+v, listed %+v", made, all)
	}
	again := map[string]any{"backup": "v@" + made.ID, "name": "w"}
	viewer.want(403, "POST", "/volumes/v/backups", struct{}{}, nil)
	viewer.want(403, "POST", "/backups/restore", again, nil)
	b.want(400, "GET", "/backups?volume=..", nil, nil)
	b.want(400, "POST", "/backups/restore", map[string]any{"backup": "v@../v", "name": "w"}, nil)
	b.want(400, "POST", "/volumes/v/backups", map[string]any{"Where": t.TempDir()}, nil)
	b.want(200, "POST", "/backups/restore", again, nil)
	got, dev := make([]byte, len(data)), open("w")
	_, err := dev.ReadAt(got, 128<<20)
	if err = errors.Join(err, dev.Close()); err != nil || !bytes.Equal(got, data) {
		t.Errorf("the restored volume has %x…, %v", got[:4], err)
	}
}

// Concurrent requests share one credential. This test is also meant for the race detector.
func TestConcurrentRequests(t *testing.T) {
	c := up(t, false)
	token := c.token(t, "ann", "viewer")
	t.Run("all", func(t *testing.T) {
		for range 2 {
			t.Run("one", func(t *testing.T) {
				t.Parallel()
				b := c.browser(t, token)
				for range 50 {
					var me api.Me
					if b.want(200, "GET", "/me", nil, &me); me.Name != "ann" {
						t.Errorf("ann is %+v", me)
					}
				}
			})
		}
	})
}

// ownToken creates an additional token with a user's own credential, as after `cairn login`.
func (c *cluster) ownToken(t *testing.T, word string) string {
	t.Helper()
	keys, err := keyring.OfPortable(word)
	if err != nil {
		t.Fatal(err)
	}
	trust, nodes, err := userops.Security(c.admin).Trust(t.Context())
	if err == nil {
		err = keys.Update(trust)
	}
	if err != nil {
		t.Fatal(err)
	}
	s := &admin.Session{Meta: metaclient.New(metaclient.Config{Addrs: []string{nodes[0].Addr}, Keys: keys}), Say: t.Logf}
	token, err := userops.Users(s).OwnToken(t.Context(), &userops.Login{Name: "ann"}, 0)
	if err = errors.Join(err, s.Meta.Close()); err != nil {
		t.Fatal(err)
	}
	return token
}

func (c *cluster) token(t *testing.T, name, role string) string {
	t.Helper()
	r := userops.NewCredential{Name: name, Role: role, KeySeconds: 3600}
	if tenant, user, is := strings.Cut(name, "/"); is {
		r.Name, r.Role, r.Tenant = user, "", tenant
	}
	token, err := userops.Users(c.admin).APIToken(t.Context(), r)
	if err != nil {
		t.Fatal(err)
	}
	return token
}

// Tenant users can manage their own volumes and see nothing else.
func TestTenantIsolation(t *testing.T) {
	c := up(t, false)
	if err := c.admin.Do(t.Context(), &pb.Command{Op: &pb.Command_SetTenant{SetTenant: &pb.SetTenant{Tenant: "acme", LogicalQuotaBytes: 1 << 30}}}); err != nil {
		t.Fatal(err)
	}
	boss := c.browser(t, c.token(t, "boss", "admin"))
	boss.want(200, "POST", "/volumes", volumeops.CreateVolume{Name: "secret", SizeBytes: 64 << 20}, nil)
	bob := c.browser(t, c.token(t, "acme/bob", "tenant"))
	bob.want(200, "POST", "/volumes", volumeops.CreateVolume{Name: "acme.v", SizeBytes: 64 << 20}, nil)
	var vs []health.Volume
	if bob.want(200, "GET", "/volumes", nil, &vs); len(vs) != 1 || vs[0].Name != "acme.v" {
		t.Errorf("he sees %+v", vs)
	}
	bob.want(404, "GET", "/volumes/secret", nil, nil)
	bob.want(404, "GET", "/volumes/secret/map", nil, nil)
	bob.want(403, "GET", "/summary", nil, nil)
	bob.want(403, "GET", "/heat", nil, nil)
	bob.want(403, "GET", "/backups", nil, nil)
	bob.want(403, "POST", "/volumes/acme.v/backups", struct{}{}, nil)
	bob.want(403, "POST", "/backups/restore", map[string]any{"backup": "secret", "name": "acme.w"}, nil)
	bob.want(403, "POST", "/hosts/host-1/drain", struct{}{}, nil)
	var tasks []api.Task
	if bob.want(200, "GET", "/tasks", nil, &tasks); len(tasks) != 1 {
		t.Errorf("he sees the tasks %+v", tasks)
	}
	checkTenantBackups(t, boss, bob)
}

// Cross-origin, misaddressed, oversized and malformed requests are refused, even without
// authentication.
func TestInvalidRequestsAreRefused(t *testing.T) {
	c := up(t, true)
	b := c.browser(t, "")
	v := volumeops.CreateVolume{Name: "v", SizeBytes: 64 << 20}
	b.want(403, "POST", "/volumes", v, nil, "Origin", "http://evil.example")
	b.want(403, "POST", "/volumes", v, nil, "Sec-Fetch-Site", "cross-site")
	b.want(403, "GET", "/volumes", nil, nil, "Host", "evil.example")
	b.want(400, "POST", "/volumes", v, nil, "Content-Type", "text/plain")
	b.want(400, "POST", "/volumes", map[string]any{"nmae": "v"}, nil)
	b.want(413, "POST", "/volumes", map[string]any{"name": strings.Repeat("v", 100<<10)}, nil)
	b.want(404, "GET", "/nothing", nil, nil)
	b.want(404, "GET", "/volumes/nothing", nil, nil)
	b.want(401, "GET", "/volumes", nil, nil, "Authorization", "Bearer nonsense")
	b.want(200, "POST", "/volumes", v, nil)
	b.want(200, "GET", "/openapi.json", nil, nil)
}

// The event stream reports changes.
func TestEventStreamReportsChanges(t *testing.T) {
	c := up(t, true)
	b := c.browser(t, "")
	res, err := b.Get(b.url + "/changes")
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := res.Body.Close(); err != nil {
			t.Error(err)
		}
	}()
	b.want(200, "POST", "/volumes", volumeops.CreateVolume{Name: "fresh", SizeBytes: 64 << 20}, nil)
	var heard strings.Builder
	buf := make([]byte, 4096)
	for !strings.Contains(heard.String(), "event: happened") || !strings.Contains(heard.String(), "fresh") {
		n, err := res.Body.Read(buf)
		if heard.Write(buf[:n]); err != nil {
			t.Fatalf("%v after %s", err, heard.String())
		}
	}
}
