package host

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/nbd"
	"github.com/cairnstore/cairn/proto/pb"
)

func TestOutdatedCopyOfBindingsIsNotRead(t *testing.T) {
	bindings, loaded := json.RawMessage(`["a"]`), json.RawMessage{}
	c := &bindingsCopy{path: filepath.Join(t.TempDir(), "copy"), of: &bindings}
	c.save()
	if err := c.load(&loaded, time.Now().Add(time.Hour)); err != nil || len(loaded) > 0 {
		t.Errorf("after a release without bindings, it reads %s, %v", loaded, err)
	}
	if err := c.load(&loaded, time.Time{}); err != nil || string(loaded) != `["a"]` {
		t.Errorf("it reads %s, %v", loaded, err)
	}
	if err := os.Mkdir(c.path+".new", 0o700); err != nil {
		t.Fatal(err)
	}
	bindings = json.RawMessage(`["a","b"]`)
	c.save()
	if err := c.load(&loaded, time.Time{}); c.current() || err != nil {
		t.Errorf("while the system disk may lack its bindings: %v", err)
	}
	if err := errors.Join(c.yield(), c.load(&loaded, time.Time{})); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("once the system disk is current, it reads %s, %v", loaded, err)
	}
}

func TestRemoteClientsNeedTheSystemDisk(t *testing.T) {
	testenv.Programs(t, "qemu-img")
	s := newSite(t)
	cfg := s.config("host-1", 1, s.path("store"))
	cfg.NBDTCP = &config.NBDOverTCP{Listen: s.net + "2:10809", Clients: []config.NBDClient{{Name: config.AnyNBDClient, Volumes: []string{"*"}}}}
	record := filepath.Join(cfg.Dir, "survivors.json")
	remote := func() error { // cairn's own client would keep its binding itself
		return exec.CommandContext(t.Context(), "qemu-img", "info", "-f", "raw", "nbd://"+cfg.NBDTCP.Listen+"/v").Run()
	}
	h := s.host(cfg)
	s.write("host-1")
	s.must(remote())

	eventually(t, "the record cannot be replaced", func() bool { return os.Mkdir(record+".new", 0o700) == nil })
	eventually(t, "a new remote client is refused", func() bool { return remote() != nil })
	s.must(exec.CommandContext(t.Context(), "qemu-img", "info", "-f", "raw", nbd.UnixURI("v", cfg.NBD)).Run())
	h.stateVersion.Store(anyClientVersion - 1)
	if err := h.bindings.AwaitSaved(true); err != nil && h.mayRollBack() {
		t.Errorf("during the upgrade: %v", err)
	}

	s.must(errors.Join(h.Close(), os.Remove(record+".new"), os.Remove(record)))
	h = s.host(cfg)
	s.use(s.reconnect(cfg))
	if err := remote(); err == nil {
		t.Error("a remote client is admitted although the record has vanished")
	}
	h.bindings.Forget("v")
	s.must(remote())
}

// tcpSite is a host with volume v, which it serves over TCP.
type tcpSite struct {
	*site
	cfg *config.Host
	h   *Host
}

func newTCPSite(t *testing.T) *tcpSite {
	s := newEmptyTCPSite(t)
	s.write("host-1")
	return s
}

func newEmptyTCPSite(t *testing.T) *tcpSite {
	t.Parallel()
	s := &tcpSite{site: newSite(t)}
	s.cfg = s.config("host-1", 1, s.path("store"))
	s.cfg.NBDTCP = &config.NBDOverTCP{Listen: s.net + "2:10809", Clients: []config.NBDClient{{Name: config.AnyNBDClient, Volumes: []string{"*"}}}}
	s.h = s.host(s.cfg)
	return s
}

// open connects from machine n as a client that knows nothing of bindings, and stays connected. It returns 0 if
// the server hangs up.
func (s *tcpSite) open(n int) (reply uint32) {
	s.t.Helper()
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(fmt.Sprint(s.net, n))}}
	nc, err := dialer.DialContext(s.t.Context(), "tcp", s.cfg.NBDTCP.Listen)
	s.must(err)
	s.t.Cleanup(func() { _ = nc.Close() })
	_, err = nc.Write(nbd.AppendOption([]byte{0, 0, 0, 3}, nbd.OptGo, nbd.AppendInfoRequest(nil, "v")))
	s.must(err)
	for b, skip := make([]byte, nbd.ReplyHeaderSize), int64(nbd.GreetingSize); reply == 0 || reply == nbd.RepInfo; {
		_, err = io.CopyN(io.Discard, nc, skip)
		s.must(err)
		if _, err = io.ReadFull(nc, b); err == io.EOF {
			return 0
		}
		s.must(err)
		kind, length, err := nbd.ParseReplyHeader(b, nbd.OptGo)
		s.must(err)
		reply, skip = kind, int64(length)
	}
	return reply
}

func (s *tcpSite) record() string { return filepath.Join(s.cfg.Dir, "survivors.json") }

// reboot starts the host as after a reboot, with an earlier record unless that is nil.
func (s *tcpSite) reboot(record []byte) {
	s.t.Helper()
	if s.must(s.h.Close()); record == nil {
		record = s.content(s.record())
	}
	boot, err := linux.BootID()
	s.must(errors.Join(err, os.RemoveAll(s.h.bindingsCopyPath()), os.WriteFile(s.record(), bytes.ReplaceAll(record, []byte(boot), []byte("earlier")), 0o600)))
	s.h = s.host(s.cfg)
}

func (s *tcpSite) mark() (generation uint64) {
	var f struct{ Generation uint64 }
	s.must(json.Unmarshal(s.content(s.record()), &f))
	return f.Generation
}

func TestRevertedSystemDiskForgetsNoClient(t *testing.T) {
	s := newTCPSite(t)
	snapshot := s.content(s.record())
	want := func(client int, reply uint32, when string) {
		t.Helper()
		if s.use(s.reconnect(s.cfg)); s.open(client) != reply {
			t.Fatalf("%s, client %d does not get the reply %#x", when, client, reply)
		}
	}
	want(10, nbd.RepAck, "at first")
	s.reboot(nil)
	want(10, nbd.RepAck, "after a reboot")
	want(11, nbd.RepAck, "after a reboot")

	s.reboot(snapshot)
	want(10, nbd.RepErrPolicy, "after a revert")
	s.says(fmt.Sprint(s.h.nbdClientTroubles()), health.NBDForgotten)
	s.reboot(nil)
	want(10, nbd.RepErrPolicy, "after a revert and a reboot")
	s.h.bindings.Forget("v")
	want(10, nbd.RepAck, "after an operator's word")
	s.reboot(nil)
	want(12, nbd.RepAck, "after that and a reboot")
}

func TestOnlyNewRemoteClientsNeedAQuorum(t *testing.T) {
	s := newTCPSite(t)
	s.open(10)
	if s.stopMeta(); s.open(10) != nbd.RepAck {
		t.Error("a known client is refused without a quorum")
	}
	if s.open(11) == nbd.RepAck {
		t.Error("a client is served that only the system disk knows")
	}
	if s.must(s.startMeta()); s.open(11) != nbd.RepAck {
		t.Error("it is refused when the quorum is back")
	}
}

// The backup has missed the marks since, so only a host that has kept running knows that its record is current.
func TestRestoredMetadataVouchesForNoRebootedHost(t *testing.T) {
	for _, running := range []bool{false, true} {
		t.Run(fmt.Sprint("running=", running), func(t *testing.T) {
			s := newTCPSite(t)
			<-s.h.marks.ask()
			backup, before := s.backup(), s.mark()
			if !running {
				s.must(s.h.Close())
			}
			s.stopMeta()
			s.must(errors.Join(os.RemoveAll(s.meta.Dir), s.restore(backup), s.startMeta()))
			if running {
				eventually(t, "the host marks its record again", func() bool { return s.mark() > before })
				<-s.h.marks.ask()
			}
			if s.reboot(nil); (s.h.bindings.Lost() == nil) != running {
				t.Errorf("after a reboot: %v", s.h.bindings.Lost())
			}
		})
	}
}

// Only a store can show that the host's disk and the metadata's have gone back together.
func TestStoreLearnsOfANewClientBeforeItIsServed(t *testing.T) {
	for _, ownStore := range []bool{true, false} {
		t.Run(fmt.Sprint("ownStore=", ownStore), func(t *testing.T) {
			s := newTCPSite(t)
			store := s.h.inUse.all()[0]
			if !ownStore {
				cfg := s.config("host-2", 2, s.path("empty"))
				cfg.NBDTCP = &config.NBDOverTCP{Listen: s.net + "3:10809", Clients: s.cfg.NBDTCP.Clients}
				s.must(s.h.gw.Detach(t.Context(), "v", false))
				s.cfg, s.h = cfg, s.host(cfg)
				s.read("host-2")
			}
			for client := 10; client < 13; client++ {
				snapshot, err := s.admin.Query(t.Context(), &pb.QueryRequest{Q: &pb.QueryRequest_Volume{Volume: "v"}})
				if s.must(err); s.open(client) != nbd.RepAck {
					t.Fatalf("client %d is refused", client)
				}
				if knows := store.knowledge(s.h.log).Moments; !slices.ContainsFunc(knows, func(m *pb.Moment) bool { return m.ClockNs > snapshot.Moment.ClockNs }) {
					t.Errorf("client %d is served, and the store knows nothing after %v: %v", client, snapshot.Moment, knows)
				}
			}
		})
	}
}

func TestHostThatIsOffIsNoWitness(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	h := s.host(s.config("host-1", 1, s.path("store")))
	s.write("host-1")
	s.must(errors.Join(s.admin.Witness(t.Context()), h.Close()))
	if s.admin.Witness(t.Context()) == nil {
		t.Error("a store is said to be a witness while its host is off")
	}
}

func TestClusterWithoutDataRemembersItsFirstClient(t *testing.T) {
	s := newEmptyTCPSite(t)
	_, err := s.admin.Do(t.Context(), &pb.Command{Op: &pb.Command_CreateVolume{CreateVolume: &pb.CreateVolume{Name: "v", SizeBytes: 64 << 20, Replicas: 1}}})
	s.must(errors.Join(err, serve(t, s.admin, "v", "host-1").Close()))
	if s.open(10) != nbd.RepAck {
		t.Fatal("the client is refused")
	}
	if s.reboot(nil); len(s.h.inUse.all()[0].knowledge(s.h.log).Moments) == 0 {
		t.Error("the store could not prove a revert")
	}
	dev := s.reconnect(s.cfg) // the store becomes a member of a volume that it knows
	_, err = dev.WriteAt(siteText, 0)
	s.must(err)
	s.use(dev)
}
