package admin

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/chunk/backup"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// fixedCluster is a metadata service and its hosts that accept and record every command, and never change.
// No guest has an agent.
type fixedCluster struct {
	pb.UnimplementedMetaServer
	pb.UnimplementedHostControlServer
	t   *testing.T
	has *pb.QueryReply

	mu   sync.Mutex
	sent []*pb.Command
}

func (c *fixedCluster) Query(_ context.Context, q *pb.QueryRequest) (*pb.QueryReply, error) {
	rep := proto.CloneOf(c.has)
	rep.Volumes = slices.DeleteFunc(rep.Volumes, func(v *pb.Volume) bool {
		return q.GetVolume() != "" && v.Name != q.GetVolume() && byID(v.Id) != q.GetVolume() || q.GetDeletedVolumes() != (v.DeletedUnixNs > 0)
	})
	return rep, nil
}

func (c *fixedCluster) Do(_ context.Context, cmd *pb.Command) (*pb.Result, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if cmd.GetOpenSession() == nil {
		c.sent = append(c.sent, cmd)
	}
	return &pb.Result{Task: cmd.GetCreateTask().GetTask()}, nil
}

func (*fixedCluster) ExecVM(context.Context, *pb.ExecVMRequest) (*pb.ExecVMReply, error) {
	return &pb.ExecVMReply{Status: uint32(status.Unsupported), Detail: "no agent"}, nil
}

func (*fixedCluster) UnplugVM(context.Context, *pb.UnplugVMRequest) (*pb.HostReply, error) {
	return &pb.HostReply{}, nil
}

func (*fixedCluster) ChangeVM(context.Context, *pb.VMRef) (*pb.ChangeVMReply, error) {
	return &pb.ChangeVMReply{}, nil
}

func withFixedCluster(t *testing.T, has *pb.QueryReply) (*Session, *fixedCluster) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	for _, h := range has.Hosts {
		h.Up, h.Host.ControlAddr = true, l.Addr().String()
	}
	c, srv := &fixedCluster{t: t, has: has}, grpc.NewServer()
	pb.RegisterMetaServer(srv, c)
	pb.RegisterHostControlServer(srv, c)
	ended := make(chan error, 1)
	go func() { ended <- srv.Serve(l) }()
	t.Cleanup(func() { srv.Stop(); <-ended })
	meta := metaclient.New(metaclient.Config{Addrs: []string{l.Addr().String()}})
	t.Cleanup(func() { _ = meta.Close() })
	return &Session{Meta: meta, Say: t.Logf}, c
}

// take returns the commands since its last call.
func (c *fixedCluster) take() (sent []*pb.Command) {
	c.mu.Lock()
	defer c.mu.Unlock()
	sent, c.sent = c.sent, nil
	return sent
}

// refused requires that an operation has failed with a text, and has changed nothing.
func (c *fixedCluster) refused(text string, err error) {
	c.t.Helper()
	if sent := c.take(); err == nil || !strings.Contains(err.Error(), text) || len(sent) > 0 {
		c.t.Errorf("got %v and the commands %v, want a refusal with %q", err, sent, text)
	}
}

// accepted requires that an operation has succeeded, and returns its last command.
func (c *fixedCluster) accepted(err error) *pb.Command {
	c.t.Helper()
	sent := c.take()
	if err != nil || len(sent) == 0 {
		c.t.Fatalf("got %v and the commands %v", err, sent)
	}
	return sent[len(sent)-1]
}

// oneGuest returns a cluster with the VM web of tenant acme, which runs on host unless that is "".
func oneGuest(host string, tpmChunks uint64) *pb.QueryReply {
	own := map[string]string{state.AuxiliaryTag: "web"}
	vm := &pb.VM{Name: "web", Host: host, Desired: "stopped", Cpus: 1, MemoryBytes: 1 << 30, Volume: "os", Disks: []string{"data", "tpm", "seed"},
		Roles: map[string]string{"tpm": state.RoleTPM, "seed": state.RoleSeed}, Needs: &pb.VMNeeds{Tenant: "acme"}}
	if host != "" {
		vm.Desired = "running"
	}
	return &pb.QueryReply{Vms: []*pb.VM{vm}, Hosts: []*pb.HostState{{Host: &pb.Host{Name: "h"}}}, Volumes: []*pb.Volume{
		{Id: 1, Name: "os"}, {Id: 2, Name: "data"}, {Id: 3, Name: "tpm", Tags: own, ChunkCount: tpmChunks}, {Id: 4, Name: "seed", Tags: own},
		{Id: 5, Name: "spare", SizeBytes: stateBytes[state.RoleTPM]}}}
}

func TestMisspeltTenantGetsNoVolume(t *testing.T) {
	s, c := withFixedCluster(t, &pb.QueryReply{Tenants: []*pb.Tenant{{Name: "acme", WrappedBy: "acme"}, {Name: "free"}}})
	create := func(tenant string) error {
		_, err := s.Volumes().Create(t.Context(), CreateVolume{Name: "v", SizeBytes: 1 << 20, Tenant: tenant})
		return err
	}
	c.refused("no tenant acem", create("acem"))
	_, err := s.Backups().restoredVolume(t.Context(), RestoreBackup{Tenant: new("acem")}, backup.VolumeSettings{})
	c.refused("no tenant acem", err)
	for _, tenant := range []string{"acme", "free", ""} {
		c.accepted(create(tenant))
	}
}

func TestRacksNeedLabels(t *testing.T) {
	host := func(name string, labels map[string]string) *pb.HostState {
		return &pb.HostState{Host: &pb.Host{Name: name, Labels: labels}, Stores: []*pb.StoreState{{Store: &pb.Store{Id: make([]byte, 16)}}}}
	}
	s, c := withFixedCluster(t, &pb.QueryReply{Hosts: []*pb.HostState{host("a", map[string]string{"rack": "1", "zone": "1"}), host("b", map[string]string{"zone": "2"})}})
	create := func(domain string, replicas uint32) error {
		_, err := s.Volumes().Create(t.Context(), CreateVolume{Name: "v", SizeBytes: 1 << 20, Domain: domain, Replicas: replicas})
		return err
	}
	c.refused("no rack label: b", create("rack", 0))
	c.accepted(create("rack", 1))
	c.accepted(create("zone", 2))
}

func TestUsedTPMIsNotDeletedUnasked(t *testing.T) {
	ctx := t.Context()
	s, c := withFixedCluster(t, oneGuest("", 1))
	c.refused("--delete-tpm", s.VMs().Remove(ctx, RemoveVM{VM: "web", Now: true}))
	c.refused("only key", s.VMs().setDevices(ctx, "web", VMDevices{TPM: new(false)}))
	c.refused("only key", s.VMs().addDevice(ctx, "web", "spare", state.RoleTPM))
	if last := c.accepted(s.VMs().RemoveDisk(ctx, RemoveVMDisk{VM: "web", Volume: "tpm"})); !slices.Contains(last.GetUpdateVolume().GetRemoveTags(), state.AuxiliaryTag) {
		t.Errorf("the TPM state does not stay as an ordinary volume: %v", last)
	}
	c.accepted(s.VMs().Remove(ctx, RemoveVM{VM: "web", DeleteTPM: true}))

	s, c = withFixedCluster(t, oneGuest("", 0))
	c.accepted(s.VMs().Remove(ctx, RemoveVM{VM: "web"}))
}

func TestCloneKeepsSecretsFromAnotherTenant(t *testing.T) {
	has := oneGuest("", 1)
	s, c := withFixedCluster(t, has)
	snap := &pb.VMSnapshot{Name: "s", Vm: has.Vms[0]}
	for _, v := range has.Volumes[:4] {
		snap.Volumes = append(snap.Volumes, &pb.VMVolume{Name: v.Name, VolumeId: v.Id})
	}
	plan := func(newTPM bool, how VMCopy) error {
		_, err := s.VMs().planClone(t.Context(), snap, CloneVM{VM: "web", Name: "copy", NewTPM: newTPM, VMCopy: how})
		return err
	}
	zeta := new("zeta")
	c.refused("--without tpm,seed,", plan(false, VMCopy{Tenant: zeta}))
	c.refused("--without seed,", plan(true, VMCopy{Tenant: zeta}))
	if err := errors.Join(plan(false, VMCopy{}), plan(false, VMCopy{Tenant: new("acme")}), plan(false, VMCopy{Tenant: zeta, CopySecrets: true}),
		plan(true, VMCopy{Tenant: zeta, Without: []string{"seed"}})); err != nil {
		t.Error(err)
	}
}

func TestDiskStaysInAGuestWithoutAnAgent(t *testing.T) {
	s, c := withFixedCluster(t, oneGuest("h", 0))
	c.refused("add --force", s.VMs().RemoveDisk(t.Context(), RemoveVMDisk{VM: "web", Volume: "data"}))
	c.accepted(s.VMs().RemoveDisk(t.Context(), RemoveVMDisk{VM: "web", Volume: "data", Force: true}))
}

func TestRekeyOfAFirstDiskEncryptsItsVMsSecrets(t *testing.T) {
	s, c := withFixedCluster(t, oneGuest("", 1))
	s.TaskOptions.Detach = true
	for volume, want := range map[string]string{"os": "tpm seed os", "data": "data"} {
		err := s.Volumes().Rekey(t.Context(), RekeyVolume{Name: volume})
		var got []string
		for _, cmd := range c.take() {
			got = append(got, strings.TrimPrefix(cmd.GetCreateTask().GetTask().GetSummary(), "rekey volume "))
		}
		if !errors.As(err, new(*Detached)) || strings.Join(got, " ") != want {
			t.Errorf("%s: rekeyed %v, want %s: %v", volume, got, want, err)
		}
	}
}

func TestImageIsSharedWithAllOnlyOnRequest(t *testing.T) {
	s, c := withFixedCluster(t, &pb.QueryReply{Volumes: []*pb.Volume{{Name: "i", Tags: map[string]string{imageTag: "file"}, Layers: []*pb.Layer{{Name: imageSnapshot}}}}})
	c.refused("--all", s.Images().Share(t.Context(), ShareImage{Name: "i"}))
	c.refused("either", s.Images().Share(t.Context(), ShareImage{Name: "i", All: true, Tenants: []string{"acme"}}))
	if op := c.accepted(s.Images().Share(t.Context(), ShareImage{Name: "i", All: true})).GetShareImage(); !slices.Equal(op.Tenants, []string{state.AllTenants}) {
		t.Errorf("shared with %v", op.Tenants)
	}
}

func TestLastCopyOfAKeyIsNotForgottenUnasked(t *testing.T) {
	host := func(name string, keys ...string) *pb.HostState {
		h := &pb.Host{Name: name, Wraps: map[string]string{"default": "1"}}
		for _, k := range keys {
			h.Wraps[k] = "2"
		}
		return &pb.HostState{Host: h}
	}
	s, c := withFixedCluster(t, &pb.QueryReply{
		Hosts: []*pb.HostState{host("a", "acme"), host("b", "old"), host("c", "gone"), host("d", "unused")},
		Volumes: []*pb.Volume{{Id: 1, Name: "v", WrappedBy: "acme"}, {Id: 2, Name: "w", WrappedBy: "default", Layers: []*pb.Layer{{Keys: []string{"old"}}}},
			{Id: 3, Name: "x", WrappedBy: "gone", DeletedUnixNs: 1}},
		Repositories: []*pb.Repository{{Name: "nas", Encrypted: true}}})
	for host, volume := range map[string]string{"a": "v", "b": "w", "c": "x"} {
		c.refused("volume "+volume+" is lost", s.Hosts().Remove(t.Context(), RemoveHost{Name: host}))
	}
	c.accepted(s.Hosts().Remove(t.Context(), RemoveHost{Name: "a", ForgetKey: true}))
	c.accepted(s.Hosts().Remove(t.Context(), RemoveHost{Name: "d"}))
	c.refused("--forget-key", s.Repositories().Remove(t.Context(), RemoveRepository{Name: "nas"}))
	c.accepted(s.Repositories().Remove(t.Context(), RemoveRepository{Name: "nas", ForgetKey: true}))
}

func TestUpgradeNamesVMsThatNeedBootDirs(t *testing.T) {
	s, _ := withFixedCluster(t, &pb.QueryReply{Vms: []*pb.VM{{Name: "a", Kernel: "/boot/k"}, {Name: "b", Kernel: "/boot/k", PublicBoot: true},
		{Name: "c", Kernel: "/var/lib/cairn/boot/k", PublicBoot: true}}})
	said := ""
	s.Say = func(format string, args ...any) { said += fmt.Sprintf(format, args...) }
	if err := (&upgrader{Session: s}).warnOfBootFiles(t.Context()); err != nil || !strings.Contains(said, "administrator: b;") {
		t.Errorf("said %q: %v", said, err)
	}
}
