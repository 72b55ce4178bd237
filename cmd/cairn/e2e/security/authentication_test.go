package security_test

import (
	"crypto/tls"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
)

// No socket of a new cluster serves a client that has no key, an unknown key, a revoked key or
// another cluster's key.
func TestEverySocketRequiresAuthentication(t *testing.T) {
	t.Parallel()
	n := testkit.Up(t, testkit.Dir(t), "--processes")
	other := testkit.Up(t, testkit.Dir(t), "--hosts", "1", "--meta-nodes", "1")
	all := sockets(n)
	if len(all) < 18 {
		t.Fatalf("3 metadata nodes with consoles and 3 hosts with their guards listen on %v", all)
	}
	for _, s := range all {
		if s.HTTP {
			continue // browsers have no client certificate
		}
		if c, err := tls.Dial("tcp", s.Addr, &tls.Config{InsecureSkipVerify: true}); err == nil { // TLS without a client certificate
			if _, err := c.Read(make([]byte, 1)); err == nil {
				t.Errorf("%v answers TLS without a key", s)
			}
			_ = c.Close()
		}
	}
	answered := func(keys *keyring.Ring) []string { return answering(t, all, keys) }
	for name, keys := range map[string]*keyring.Ring{"no key": nil, "an unknown key": n.WithKey(t.TempDir()), "another cluster's key": n.WithKey(other.Dir, "identity", "host-1")} {
		if by := answered(keys); len(by) > 0 {
			t.Errorf("%s is answered by %v", name, by)
		}
	}
	key := filepath.Join(t.TempDir(), "ann")
	if r := testkit.Run(t, testkit.Binary(t), "login", n.OK("user", "add", "ann", "--role", "admin"), "--to", key); r.Status != 0 {
		t.Fatalf("login: %s", r.Err)
	}
	testkit.Until(t, "the metadata nodes and hosts answer an administrator: does this test ask the right questions?", func() bool {
		return len(answered(n.WithKey(key))) >= 6 // hosts learn of a new key through their heartbeats
	})
	if by := answered(n.WithKey(n.Dir, "identity", "meta-2")); !strings.Contains(fmt.Sprint(by), "raft") {
		t.Fatalf("only %v answer a metadata node: does this test ask the right questions?", by)
	}
	token := n.OK("api", "token", "bob", "--role", "viewer")
	opens := func() bool {
		return slices.ContainsFunc(all, func(s testkit.Socket) bool { return s.HTTP && askAPI(t, s, token) == http.StatusOK })
	}
	if !opens() {
		t.Fatal("no console answers who has a token: does this test ask the right questions?")
	}
	n.OK("user", "rm", "ann")
	n.OK("user", "rm", "bob")
	testkit.Until(t, "no console answers a token that was removed", func() bool { return !opens() })
	testkit.Until(t, "nobody answers a key that was removed", func() bool { return len(answered(n.WithKey(key))) == 0 }) // hosts learn of it through their heartbeats
	for _, file := range []string{"meta-1/audit.log", "host-1/audit.log", "host-1/guard-audit.log"} {                    // each keeps the first refusals of every minute
		kept, err := filepath.Glob(filepath.Join(n.Dir, file+".refused"))
		if err != nil || len(kept) != 1 {
			t.Fatalf("%s keeps %v of whom it refused: %v", file, kept, err)
		}
		b, err := os.ReadFile(kept[0])
		for _, want := range []string{"presented no key", "TLS handshake"} {
			if err != nil || !strings.Contains(string(b), want) {
				t.Errorf("%s does not tell whom it refused (%s): %s %v", file, want, b, err)
			}
		}
	}
}

// Banning a host revokes its key at once and detaches the volumes that it served.
func TestHostBanRevokesAccess(t *testing.T) {
	t.Parallel()
	n := testkit.Up(t, testkit.Dir(t))
	n.OK("volume", "create", "v", "--size", "64M")
	n.OK("volume", "attach", "v", "--host", "host-2")
	thief := n.WithKey(n.Dir, "identity", "host-2")
	others := slices.DeleteFunc(sockets(n), func(s testkit.Socket) bool { return s.Owner == "host/host-2" })
	answered := func() []string { return answering(t, others, thief) }
	if by := answered(); len(by) < 5 { // the metadata nodes, and the other hosts' data and control ports
		t.Fatalf("only %v answer a host: does this test ask the right questions?", by)
	}
	n.OK("host", "ban", "host-2")
	if out := n.OK("volume", "show", "v"); !strings.Contains(out, "attached") || strings.Contains(out, "attached on  host-2") || strings.Contains(out, "attached on host-2") {
		t.Errorf("after the ban: %s", out)
	}
	n.OK("host", "ban", "host-2") // an interrupted ban can be repeated
	testkit.Until(t, "nobody but itself, which hears of no list any more, answers the banned host", func() bool { return len(answered()) == 0 })
}

// Authentication is enabled on a cluster under load. No I/O fails, no replica is excluded, and
// afterwards every connection needs a key.
func TestSecureUnderLoad(t *testing.T) {
	t.Parallel()
	testenv.Programs(t, "fio")
	m := testkit.NewMachines(t)
	m.StartAll("meta", 3)
	m.StartAll("host", 3)
	m.OK("volume", "create", "v", "--size", "512M")
	uri := m.OK("volume", "attach", "v")
	if got := answers(t, testkit.Socket{Addr: "127.0.0.1" + m.Ports[":7111"]}, nil); !slices.Equal(got, []string{"control"}) {
		t.Fatalf("a cluster from the samples asks for keys already: %v", got)
	}
	wrote := make(chan testkit.Result, 1)
	go func() {
		wrote <- testkit.Run(t, "fio", "--name=x", "--ioengine=nbd", "--uri="+uri, "--rw=randwrite", "--bs=4k", "--iodepth=8", "--size=64M",
			"--verify=crc32c", "--do_verify=1", "--verify_state_save=0", "--time_based", "--runtime=12", "--rate_iops=400")
	}()
	m.Fails("no machine has a credential yet", "secure", "--require")
	if out := m.OK("secure"); strings.Count(out, "host/") != 3 || strings.Count(out, "meta/") != 3 {
		t.Fatalf("cairn secure: %s", out)
	}
	withoutList, err := keyring.Open(t.TempDir()) // so the client connects without TLS
	if err != nil {
		t.Fatal(err)
	}
	keyless := metaclient.New(metaclient.Config{Addrs: strings.Split(m.MetaAddrs(), ","), Who: "ann@laptop", Keys: withoutList})
	if _, err := keyless.Do(t.Context(), &pb.Command{Op: &pb.Command_Note{Note: &pb.Note{What: "hello"}}}); err != nil {
		t.Fatal(err)
	}
	m.Fails("would be cut off: ann@laptop (", "secure", "--require")
	if err := keyless.Close(); err != nil {
		t.Fatal(err)
	}
	m.OK("secure", "--require") // the machines' existing connections are unauthenticated
	var all []testkit.Socket    // these daemons serve metrics too
	for _, name := range []string{"meta-1", "host-1"} {
		for _, addr := range listening(t, m.Pid(name)) {
			all = append(all, testkit.Socket{Addr: addr, Raft: strings.HasSuffix(addr, m.Ports[":7101"]), HTTP: strings.HasSuffix(addr, m.Ports[":7103"])})
		}
	}
	if len(all) < 7 {
		t.Errorf("a metadata node and a host listen on %v", all)
	}
	for _, s := range all {
		if s.HTTP {
			continue // browsers have no client certificate
		}
		if got := answers(t, s, nil); len(got) > 0 {
			t.Errorf("%s answers without a key: %v", s.Addr, got)
		}
	}
	for i := 1; i <= 3; i++ { // authentication also works after a restart
		name := fmt.Sprintf("meta-%d", i)
		m.Stop(name, syscall.SIGTERM)
		m.Start(name)
	}
	if r := <-wrote; r.Status != 0 || strings.Contains(r.Out+r.Err, "verify:") {
		t.Fatalf("fio while the cluster was secured: %d %s %s", r.Status, r.Out, r.Err)
	}
	for _, e := range testkit.Decode[[]clusterops.Event](t, m.OK("events", "-o", "json")) {
		if strings.Contains(e.What, "out of sync") || strings.Contains(e.What, "excluded") {
			t.Errorf("a copy was left out: %s", e.What)
		}
	}
}

// A snapshot stays attached across a restart of its host and of the leader that authorized it.
// After a detach, the host can no longer read it.
func TestSnapshotAttachmentSurvivesRestart(t *testing.T) {
	t.Parallel()
	n := testkit.Up(t, testkit.Dir(t))
	n.OK("volume", "create", "v", "--size", "64M", "--replicas", "2")
	testkit.Tool(t, "qemu-io", "-f", "raw", n.OK("volume", "attach", "v", "--host", "host-1"), "-c", "write -P 7 0 4k")
	n.OK("volume", "snapshot", "v", "--name", "s")
	uri := n.OK("volume", "attach", "v@s", "--host", "host-3")
	reads := func() bool {
		n.Interrupt()
		n = testkit.Up(t, n.Dir)
		return testkit.Run(t, "qemu-io", "-r", "-f", "raw", uri, "-c", "read -P 7 0 4k").Status == 0
	}
	if !reads() {
		t.Error("the snapshot is attached no more")
	}
	if n.OK("volume", "detach", "v@s"); reads() {
		t.Error("a host shows a snapshot that nobody has asked for any more")
	}
}
