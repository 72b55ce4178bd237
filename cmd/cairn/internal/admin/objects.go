// This file reads the settings of any kind of object, to tell whether it exists and whether it has changed.

package admin

import (
	"cmp"
	"context"
	"encoding/json"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/cairnstore/cairn/cmd/cairn/internal/etag"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Object names something that operations change. A part of another object is PARENT/PART, and a
// snapshot PARENT@NAME.
type Object struct{ Kind, Name string }

// Fingerprint returns a hash of an object's settings, or errAbsent.
func (s *Session) Fingerprint(ctx context.Context, o Object) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, shortWait)
	defer cancel()
	settings, err := objectReaders[o.Kind](s, ctx, o.Name)
	if err != nil {
		return "", err
	}
	return etag.Hash(settings)
}

// IsObjectKind reports whether Fingerprint supports a kind.
func IsObjectKind(kind string) bool { return objectReaders[kind] != nil }

// objectReaders return whole records, less the fields that change in normal operation.
var objectReaders = map[string]func(*Session, context.Context, string) (any, error){
	"volume": (*Session).readVolume, "image": (*Session).readImage, "attachment": (*Session).readAttachment,
	"deleted volume": (*Session).readDeletedVolume, "snapshot": (*Session).readSnapshot, "retention": (*Session).readRetention,
	"VM": (*Session).readVM, "guest": (*Session).readGuest, "VM snapshot": (*Session).readVMSnapshot,
	"NIC": (*Session).readNIC, "disk": (*Session).readDisk, "network": (*Session).readNetwork, "placement": (*Session).readPlacement,
	"policy": (*Session).readPolicy, "repository": (*Session).readRepository, "standby": (*Session).readStandby,
	"tenant": (*Session).readTenant, "user": (*Session).readUser, "account": (*Session).readAccount, "credential": (*Session).readCredential,
	"host": (*Session).readHost, "store": (*Session).readStore, "stores": (*Session).readStores, "metadata node": (*Session).readMetaNode,
	"notification target": (*Session).readNotifyTarget,
}

// withoutFields clears the fields of m, which may be nil, that names lists with blanks between them.
func withoutFields(m proto.Message, names string) proto.Message {
	if r := m.ProtoReflect(); r.IsValid() {
		for _, name := range strings.Fields(names) {
			r.Clear(r.Descriptor().Fields().ByName(protoreflect.Name(name)))
		}
	}
	return m
}

// liveVolume returns a volume that is not deleted, which id:N also finds.
func (s *Session) liveVolume(ctx context.Context, name string) (*pb.Volume, error) {
	v, err := lookedUp(s.Meta.Volume(ctx, name))
	if v.GetDeletedUnixNs() != 0 {
		return nil, errAbsent
	}
	return v, err
}

func (s *Session) readVolume(ctx context.Context, name string) (any, error) {
	if ids.IsSnapshot(name) {
		return nil, status.Errorf(status.Invalid, "%s names a snapshot, not a volume: see `cairn snapshot --help`", name)
	}
	v, err := s.liveVolume(ctx, name)
	return etag.Settings(v), err
}

func (s *Session) readImage(ctx context.Context, name string) (any, error) {
	v, err := lookedUp(s.Images().find(ctx, name))
	return etag.Settings(v), err
}

func (s *Session) readAttachment(ctx context.Context, name string) (any, error) {
	if ids.IsSnapshot(name) {
		return nil, status.Errorf(status.Unsupported, "the metadata does not record where snapshot %s is attached", name)
	}
	v, err := s.liveVolume(ctx, name)
	return withoutFields(v, etag.VolumeContent), err
}

func (s *Session) readDeletedVolume(ctx context.Context, name string) (any, error) {
	var found []uint64
	err := s.Volumes().Each(ctx, DeletedVolumes(), func(v *pb.Volume) error {
		if hadName(v, name) {
			found = append(found, v.Id)
		}
		return nil
	})
	if len(found) == 0 {
		err = cmp.Or(err, errAbsent)
	}
	return found, err
}

func (s *Session) snapshotLayer(ctx context.Context, volume, name string) (*pb.Layer, error) {
	v, err := s.Meta.Volume(ctx, volume)
	return firstThat(v.GetLayers(), err, func(l *pb.Layer) bool { return l.Name == name && l.State == pb.LayerState_LAYER_STATE_SNAPSHOT })
}

func (s *Session) readSnapshot(ctx context.Context, name string) (any, error) {
	volume, snapshot, err := WantSnapshot(name)
	if err != nil {
		return nil, err
	}
	l, err := s.snapshotLayer(ctx, volume, snapshot)
	return etag.Settings(l), err
}

func (s *Session) readRetention(ctx context.Context, _ string) (any, error) {
	return s.Volumes().Retention(ctx)
}

func (s *Session) readVM(ctx context.Context, name string) (any, error) {
	vm, err := lookedUp(s.VMs().Get(ctx, name))
	return etag.Settings(vm), err
}

// readGuest returns a VM's definition together with what runs on its host, because a command may only
// apply a definition that an interrupted one has left.
func (s *Session) readGuest(ctx context.Context, name string) (any, error) {
	vm, err := lookedUp(s.VMs().Get(ctx, name))
	if withoutFields(vm, "revision start_pending"); vm.GetHost() == "" {
		return vm, err
	}
	ctx, cancel := context.WithTimeout(ctx, viewWait)
	defer cancel()
	w := s.VMs().View(ctx, vm)
	running, err := s.VMs().Inspect(ctx, vm)
	if err != nil || strings.HasPrefix(w.State, "unknown") {
		return nil, status.Errorf(status.Unknown, "the state of VM %s on host %s is unknown", name, vm.Host)
	}
	var disks []struct {
		Qdev     string
		Inserted struct{ File string }
	}
	err = json.Unmarshal(running.Says["query-block"], &disks)
	for _, query := range []string{"query-block", "query-blockstats", "query-pci"} { // the guest itself changes these
		delete(running.Says, query)
	}
	return []any{vm, w.State, w.Pid, w.TransportsInUse, running, disks}, err
}

func (s *Session) vmSnapshot(ctx context.Context, vm, name string) (*pb.VMSnapshot, error) {
	if _, err := s.VMs().Get(ctx, vm); err != nil {
		return nil, err
	}
	return lookedUp(s.VMs().SnapshotNamed(ctx, vm, name))
}

func (s *Session) readVMSnapshot(ctx context.Context, name string) (any, error) {
	vm, snapshot := ids.ParseName(name)
	return s.vmSnapshot(ctx, vm, snapshot)
}

func (s *Session) readNIC(ctx context.Context, name string) (any, error) {
	name, nic, _ := strings.Cut(name, "/")
	vm, err := s.VMs().Get(ctx, name)
	return firstThat(vm.GetNics(), err, func(n *pb.NIC) bool { return n.Name == nic })
}

func (s *Session) readDisk(ctx context.Context, name string) (any, error) {
	name, volume, _ := strings.Cut(name, "/")
	vm, err := s.VMs().Get(ctx, name)
	if err == nil {
		volume, err = lookedUp(s.Meta.ResolveVolume(ctx, volume))
	}
	return firstThat(append(vm.GetDisks(), vm.GetVolume()), err, func(disk string) bool { return disk == volume })
}

func (s *Session) network(ctx context.Context, name string) (*pb.Network, error) {
	all, err := s.Networks().List(ctx)
	return firstThat(all, err, func(n *pb.Network) bool { return n.Name == name })
}

func (s *Session) readNetwork(ctx context.Context, name string) (any, error) {
	return s.network(ctx, name)
}

func (s *Session) readPlacement(ctx context.Context, _ string) (any, error) {
	answer, err := s.Placement().Query(ctx, &pb.PlaceQuestion{Settings: true})
	return answer.GetSettings(), err
}

func (s *Session) readPolicy(ctx context.Context, name string) (any, error) {
	rep, err := lookedUp(s.Policies().one(ctx, name, false))
	p, err := firstThat(rep.GetPolicies().GetPolicies(), err, func(p *pb.ProtectionPolicy) bool { return p.Name == name })
	return etag.Settings(p), err
}

func (s *Session) readRepository(ctx context.Context, name string) (any, error) {
	row, err := lookedUp(s.Repositories().get(ctx, name))
	return etag.Settings(row), err
}

func (s *Session) readStandby(ctx context.Context, name string) (any, error) {
	all, _, err := s.Standbys().List(ctx)
	if err != nil {
		return nil, err
	}
	return lookedUp(findStandby(all, name))
}

func (s *Session) tenant(ctx context.Context, name string) (*pb.Tenant, error) {
	rep, err := s.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Tenants{Tenants: true}})
	return firstThat(rep.GetTenants(), err, func(t *pb.Tenant) bool { return t.Name == name })
}

func (s *Session) readTenant(ctx context.Context, name string) (any, error) {
	t, err := s.tenant(ctx, name)
	return etag.Settings(t), err
}

// credentialsThat returns the matching credentials and unused login tokens, or errAbsent.
func (s *Session) credentialsThat(ctx context.Context, match func(User) bool) (found []User, err error) {
	all, err := s.Users().List(ctx)
	if err != nil {
		return nil, err
	}
	pending, err := s.Users().Pending(ctx)
	for _, u := range append(all, pending...) {
		if u.LastUsed, u.ETag = "", ""; match(u) {
			found = append(found, u)
		}
	}
	switch {
	case len(found) == 0: // only an administrator sees them all
		return nil, cmp.Or(err, errAbsent)
	case status.Of(err) == status.Permission:
		return found, nil
	}
	return found, err
}

func (s *Session) readUser(ctx context.Context, name string) (any, error) {
	if err := s.Users().checkSignOnName(ctx, name); err != nil {
		return nil, err
	}
	return s.credentialsThat(ctx, func(u User) bool { return u.Name == name })
}

// accountsOf returns each user's credentials, without what their use changes. Unlike readUser, it leaves out login
// tokens, which only administrators see.
func accountsOf(credentials []User) map[string][]User {
	accounts := map[string][]User{}
	for _, u := range credentials {
		u.LastUsed, u.ETag = "", ""
		accounts[u.Name] = append(accounts[u.Name], u)
	}
	return accounts
}

// tagAccounts gives each credential the tag of its user's account.
func tagAccounts(credentials []User) {
	tags := map[string]string{}
	for name, account := range accountsOf(credentials) {
		tags[name], _ = etag.Hash(account) // it holds only strings
	}
	for i, u := range credentials {
		credentials[i].ETag = tags[u.Name]
	}
}

func (s *Session) readAccount(ctx context.Context, name string) (any, error) {
	all, err := s.Users().List(ctx)
	account := accountsOf(all)[name]
	if account == nil {
		err = cmp.Or(err, errAbsent)
	}
	return account, err
}

func (s *Session) readCredential(ctx context.Context, id string) (any, error) {
	return s.credentialsThat(ctx, func(u User) bool { return u.ID == id })
}

func (s *Session) readHost(ctx context.Context, name string) (any, error) {
	h, err := lookedUp(s.Meta.Host(ctx, name))
	return etag.HostSettings(h), err
}

func (s *Session) readStore(ctx context.Context, name string) (any, error) {
	st, err := lookedUp(s.Stores().Find(ctx, name))
	return etag.Settings(st), err
}

// readStores returns which stores of a host are in use.
func (s *Session) readStores(ctx context.Context, host string) (any, error) {
	h, err := s.Meta.Host(ctx, host)
	var all []*pb.Store
	for _, st := range h.GetStores() {
		all = append(all, st.Store) // with its life, which counts how often it was opened
	}
	return all, err
}

func (s *Session) readMetaNode(ctx context.Context, name string) (any, error) {
	all, err := s.Meta.Members(ctx)
	n, err := firstThat(all, err, func(n *pb.NodeReply) bool { return slices.Contains([]string{n.Name, n.Id, n.Addr}, name) })
	return []string{n.GetId(), n.GetAddr(), n.GetRole()}, err
}
