package server

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// rings returns key rings for the given names, all of which are in the key list.
func rings(t *testing.T, mode string, names ...string) map[string]*keyring.Ring {
	return ringsIn(t, t.TempDir(), mode, names...)
}

func ringsIn(t *testing.T, dir, mode string, names ...string) map[string]*keyring.Ring {
	t.Helper()
	list, out := &pb.Trust{Number: 1, Mode: mode}, map[string]*keyring.Ring{}
	for _, n := range names {
		r, err := keyring.Open(filepath.Join(dir, n))
		if err != nil {
			t.Fatal(err)
		}
		out[n] = r
		list.Keys = append(list.Keys, &pb.Identity{Name: n, Key: r.Key(), Role: map[bool]string{true: "admin"}[strings.HasPrefix(n, "user/")]})
	}
	for _, r := range out {
		if err := r.Update(list); err != nil {
			t.Fatal(err)
		}
	}
	return out
}

// as returns a client with the given key, which is closed when the test ends.
func (tr *trio) as(keys *keyring.Ring) *client.Client {
	c := client.New(client.Config{Addrs: tr.addrs(), Keys: keys})
	tr.t.Cleanup(func() {
		if err := c.Close(); err != nil {
			tr.t.Error(err)
		}
	})
	return c
}

// Raft, peer calls and clients all authenticate with listed keys, and a client without a key is
// refused.
func TestClusterRequiresAuthentication(t *testing.T) {
	keys := rings(t, keyring.Require, "meta/meta-1", "meta/meta-2", "meta/meta-3", "host/host-1", "user/ann")
	tr := newTrio(t, func(i int, c *Config) { c.Keys = keys[keyring.AnyMeta+c.ID] })
	ctx := tr.ctx()
	c := client.New(client.Config{Addrs: tr.addrs(), Keys: keys["host/host-1"]})
	defer func() {
		if err := c.Close(); err != nil {
			t.Error(err)
		}
	}()
	hostUp(t, ctx, c, 1)
	ann := client.New(client.Config{Addrs: tr.addrs(), Keys: keys["user/ann"]})
	must(t, ctx, ann, create("v"))
	if err := ann.Close(); err != nil {
		t.Error(err)
	}
	tr.agree()
	plain := client.New(client.Config{Addrs: tr.addrs(), GiveUp: 300 * time.Millisecond}) // unlike a deadline, it cuts no call short
	defer func() {
		if err := plain.Close(); err != nil {
			t.Error(err)
		}
	}()
	if _, err := plain.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Volumes{Volumes: true}}); !errors.Is(err, status.Permission) {
		t.Fatalf("a client without a key: %v", err)
	}
}

// The CSI controller takes the cluster's name from the metadata nodes' configuration. A CSI node
// with the role attach must learn the same one, also if the hosts have another.
func TestAttachRoleLearnsNodesClusterName(t *testing.T) {
	keys := rings(t, keyring.Require, "meta/meta-1", "meta/meta-2", "meta/meta-3", "user/ann", "user/worker")
	tr := newTrio(t, func(i int, c *Config) { c.Keys, c.Cluster = keys[keyring.AnyMeta+c.ID], "of-nodes" })
	ctx, ann := tr.ctx(), tr.as(keys["user/ann"])
	tr.raised()
	must(t, ctx, ann, &pb.Command{Op: &pb.Command_InitCluster{InitCluster: &pb.InitCluster{ClusterId: "of-hosts"}}})
	must(t, ctx, ann, &pb.Command{Op: &pb.Command_SetRole{SetRole: &pb.SetRole{Name: "user/worker", Role: "attach"}}})
	for name, want := range map[string]string{"user/ann": "of-hosts", "user/worker": ann.Nodes(ctx)[0].Cluster} {
		if rep, err := tr.as(keys[name]).Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Hosts{Hosts: true}}); err != nil || rep.ClusterId != want {
			t.Errorf("%s learns the name %q, want %q: %v", name, rep.GetClusterId(), want, err)
		}
	}
}

// A join with an unknown token writes nothing to the log.
func TestJoinWithUnknownTokenWritesNothing(t *testing.T) {
	keys := rings(t, keyring.Require, "meta/meta-1", "meta/meta-2", "meta/meta-3", "user/ann")
	tr := newTrio(t, func(i int, c *Config) { c.Keys = keys[keyring.AnyMeta+c.ID] })
	ctx, ann := tr.ctx(), tr.as(keys["user/ann"])
	tr.raised()
	must(t, ctx, ann, &pb.Command{Op: &pb.Command_ChangeTrust{ChangeTrust: &pb.ChangeTrust{}}}) // commits the key list to the state
	stranger, err := keyring.Open(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	const name = "host/a-stranger-who-knocks"
	if _, err := client.Join(ctx, stranger, keyring.NewTicket(name, ann.Nodes(ctx)), name); !errors.Is(err, status.Permission) {
		t.Fatalf("a wrong token: %v", err)
	}
	for i := range 3 {
		tr.stop(i)
		if b, err := os.ReadFile(filepath.Join(tr.dirs[i], "raft.db")); err != nil || bytes.Contains(b, []byte(name)) {
			t.Errorf("the log of node %d has what a stranger sent: %v", i, err)
		}
	}
}

// Machines rotate their keys while they work. No connection breaks, and the old keys are revoked.
func TestKeyRotationWhileInUse(t *testing.T) {
	keys := rings(t, keyring.Require, "meta/meta-1", "meta/meta-2", "meta/meta-3", "host/host-1", "user/ann")
	tr := newTrio(t, func(i int, c *Config) { c.Keys = keys[keyring.AnyMeta+c.ID] })
	ctx := tr.ctx()
	dial := func(name string) *client.Client { return tr.as(keys[name]) }
	hostUp(t, ctx, dial("host/host-1"), 1)
	ann := dial("user/ann")
	olds := map[string][]byte{}
	for name, r := range keys {
		olds[name] = r.Key()
		if err := dial(name).ChangeKey(ctx); err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		must(t, ctx, ann, create("v-"+strings.ReplaceAll(name, "/", "-")))
	}
	for _, id := range keys["meta/meta-1"].Trust().Keys {
		if old := bytes.Equal(id.Key, olds[id.Name]); old != id.Replaced || old != (id.RemovedUnixNs != 0) {
			t.Errorf("the old key of %s, or the new one: %v", id.Name, id)
		}
	}
	if err := ann.ChangeKey(ctx); err != nil { // its connections still use the first key
		t.Errorf("another change: %v", err)
	}
	tr.agree()
	for i := range 3 { // restart with only the new keys
		tr.stop(i)
		tr.start(i)
	}
	must(t, ctx, dial("user/ann"), create("after"))
}

// A join token's secret appears in no node's files and in no backup.
func TestJoinTokenSecretIsNotStored(t *testing.T) {
	tr := newTrio(t, nil)
	ctx, c := tr.ctx(), tr.client()
	hostUp(t, ctx, c, 1)
	tr.raised()
	const secret = "cairn-join-a-secret-that-nobody-may-read"
	sum := sha256.Sum256([]byte(secret))
	must(t, ctx, c, &pb.Command{Op: &pb.Command_MakeToken{MakeToken: &pb.MakeToken{SecretSha256: sum[:], Uses: 1, ValidSeconds: 60}}})
	join := func(token string) *pb.Command {
		return &pb.Command{Op: &pb.Command_RegisterHost{RegisterHost: &pb.RegisterHost{Host: &pb.Host{Name: "new", DataAddr: "d", ControlAddr: "c", Features: state.Features()}, JoinToken: token}}}
	}
	for _, bad := range []string{"", "cairn-join-another", fmt.Sprintf("sha256:%x", sum)} { // the last is what a reader of the log sees
		if _, err := c.Do(ctx, join(bad)); !errors.Is(err, status.Permission) {
			t.Fatalf("a host joins with %q: %v", bad, err)
		}
	}
	must(t, ctx, c, join(secret))
	var backup bytes.Buffer
	if err := c.Backup(ctx, &backup); err != nil || bytes.Contains(backup.Bytes(), []byte(secret)) {
		t.Errorf("the backup has the token: %v", err)
	}
	tr.agree()
	for i := range 3 {
		tr.stop(i)
		err := filepath.WalkDir(tr.dirs[i], func(path string, d os.DirEntry, err error) error {
			if err != nil || d.IsDir() {
				return err
			}
			b, err := os.ReadFile(path)
			if bytes.Contains(b, []byte(secret)) {
				t.Errorf("%s has the token", path)
			}
			return err
		})
		if err != nil {
			t.Error(err)
		}
	}
}

// A user who was removed after a backup stays removed when it is restored, even if only one node
// has the newest key list.
func TestRestoreKeepsRevocations(t *testing.T) {
	names := []string{"meta/meta-1", "meta/meta-2", "meta/meta-3", "host/host-1", "user/ann", "user/bob"}
	dir := t.TempDir()
	keys := ringsIn(t, dir, keyring.Require, names...)
	tr := newTrio(t, func(i int, c *Config) { c.Keys = keys[keyring.AnyMeta+c.ID] })
	ctx := tr.ctx()
	dial := func(name string) *client.Client { return tr.as(keys[name]) }
	hostUp(t, ctx, dial("host/host-1"), 1)
	ann := dial("user/ann")
	must(t, ctx, ann, create("v"))
	volumes(t, ctx, dial("user/bob"))
	must(t, ctx, ann, &pb.Command{Op: &pb.Command_ChangeTrust{ChangeTrust: &pb.ChangeTrust{}}}) // commits the key list to the state
	var b bytes.Buffer
	if err := ann.Backup(ctx, &b); err != nil {
		t.Fatal(err)
	}
	older := t.TempDir()
	if err := os.CopyFS(older, os.DirFS(dir)); err != nil {
		t.Fatal(err)
	}
	must(t, ctx, ann, &pb.Command{Op: &pb.Command_ChangeTrust{ChangeTrust: &pb.ChangeTrust{Remove: []string{"user/bob"}}}})
	file := filepath.Join(t.TempDir(), "backup")
	if err := os.WriteFile(file, b.Bytes(), 0o600); err != nil {
		t.Fatal(err)
	}
	for i, p := range tr.peers {
		tr.stop(i)
		if err := os.RemoveAll(tr.dirs[i]); err != nil {
			t.Fatal(err)
		}
		if _, err := Restore(Config{ID: p.ID, Cluster: "test", Dir: tr.dirs[i], Peers: tr.peers, Log: quiet()}, file); err != nil {
			t.Fatal(err)
		}
	}
	for _, n := range names[:2] { // these two nodes also get their old key lists back
		r, err := keyring.Open(filepath.Join(older, n))
		if err != nil {
			t.Fatal(err)
		}
		keys[n] = r
	}
	for i := range 3 {
		tr.start(i)
	}
	must(t, ctx, dial("user/ann"), create("after"))
	for end := time.Now().Add(patience); ; time.Sleep(50 * time.Millisecond) {
		short, cancel := context.WithTimeout(ctx, time.Second)
		_, err := dial("user/bob").Query(short, &pb.QueryRequest{Q: &pb.QueryRequest_Volumes{Volumes: true}})
		cancel()
		if err != nil && keys["meta/meta-1"].Number() == keys["meta/meta-3"].Number() {
			break
		}
		if time.Now().After(end) {
			t.Fatal("somebody who was removed gets in after a restore")
		}
	}
}
