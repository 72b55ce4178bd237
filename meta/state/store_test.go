package state

import (
	"errors"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

func storeIn(opening, incarnation uint64, host string) *pb.Command {
	return &pb.Command{Op: &pb.Command_RegisterStore{RegisterStore: &pb.RegisterStore{Store: &pb.Store{Id: storeID(0), Incarnation: incarnation, Host: host,
		CapacityBytes: 1 << 40, Life: opening}}}}
}

// A store that may be an older copy is admitted only with a new incarnation.
func TestRegisterStoreRefusesOlderCopy(t *testing.T) {
	c := newCluster(t)
	host := StoreByID(c.kv, storeID(0)).Host
	c.ok(storeIn(3, 1, host))
	c.ok(storeIn(4, 1, host))
	c.refused(status.Conflict, "older copy", storeIn(4, 1, host))
	c.refused(status.Conflict, "older copy", storeIn(2, 1, host))
	c.refused(status.Conflict, "may be an older copy", storeIn(9, 1, "host-2"))
	if s := StoreByID(c.kv, storeID(0)); s.Life != 4 || s.Host != host {
		t.Fatalf("a refused store has changed what is known: %v", s)
	}
	c.ok(storeIn(2, 2, host))
	c.ok(storeIn(3, 2, host))
}

func TestRetireStore(t *testing.T) {
	c := newCluster(t)
	retire := func(id []byte, yes bool) *pb.Command {
		return &pb.Command{Op: &pb.Command_RetireStore{RetireStore: &pb.RetireStore{Store: id, Retired: yes}}}
	}
	c.refused(status.NotFound, "no store", retire([]byte("nobody's store 1"), true))
	c.ok(retire(storeID(0), true))
	if !StoreByID(c.kv, storeID(0)).Retired {
		t.Fatal("not retired")
	}
	c.ok(retire(storeID(0), false))
	if StoreByID(c.kv, storeID(0)).Retired {
		t.Fatal("still retired")
	}
}

// An accepted loss reaches the store's members, outlasts a restart, and ends with the retirement.
func TestAcceptLossOfAStore(t *testing.T) {
	c := newCluster(t)
	c.raise(Format)
	c.ok(create("v"))
	v := c.ok(attach("v", "host-1", false)).Volume
	v = c.ok(allocate(v, v.Epoch, 0)).Volume
	id := v.Members[0].Store
	retire := func(op *pb.RetireStore, notAdmin bool) *pb.Command {
		return &pb.Command{NotAdmin: notAdmin, Op: &pb.Command_RetireStore{RetireStore: op}}
	}
	accepted := func() bool { return Leaving(c.kv, v).Members[0].LossAccepted }
	c.refused(status.Permission, "only an administrator", retire(&pb.RetireStore{Store: id, Retired: true, AcceptLoss: true}, true))
	c.ok(retire(&pb.RetireStore{Store: id, Retired: true, AcceptLoss: true}, false))
	again := StoreByID(c.kv, id)
	again.LossAccepted, again.Life = false, again.Life+1
	c.ok(&pb.Command{Op: &pb.Command_RegisterStore{RegisterStore: &pb.RegisterStore{Store: again}}})
	if ms := Leaving(c.kv, v).Members; !accepted() || !ms[0].Leaving || ms[1].LossAccepted {
		t.Fatalf("members: %v", ms)
	}
	c.ok(retire(&pb.RetireStore{Store: id}, false))
	if c.ok(retire(&pb.RetireStore{Store: id, Retired: true}, false)); accepted() {
		t.Error("the loss is accepted for the next drain too")
	}
}

// A retired store takes new chunks as a last resort, so that a guest's write does not fail for lack
// of space. With thick volumes its capacity counts for that too, and a thick volume's own chunks
// always have space.
func TestRetiredStoreIsLastResort(t *testing.T) {
	c := newCluster(t)
	thick := create("thick")
	thick.GetCreateVolume().Thick, thick.GetCreateVolume().SizeBytes = true, 900<<30
	c.ok(thick)
	c.ok(create("v"))
	v, w := c.ok(attach("v", "host-1", false)).Volume, c.ok(attach("thick", "host-1", false)).Volume
	c.ok(&pb.Command{Op: &pb.Command_RetireStore{RetireStore: &pb.RetireStore{Store: storeID(0), Retired: true}}})
	c.refused(status.Conflict, "not in service", allocate(v, v.Epoch, 0))
	c.raise(Format)
	v = c.ok(allocate(v, v.Epoch, 0)).Volume
	c.ok(allocate(w, w.Epoch, 0))
	if !Leaving(c.kv, v).Members[0].Leaving {
		t.Error("its copies are not to go elsewhere")
	}
	second := create("w")
	second.GetCreateVolume().Thick, second.GetCreateVolume().Replicas = true, 2
	c.refused(status.NoSpace, "reserved or allocated", second) // its capacity cannot be reserved
	c.audit()
}

// Only a retired store without replicas can be removed, and its orphans stay recorded.
func TestRemoveStore(t *testing.T) {
	c := newCluster(t)
	remove := &pb.Command{Op: &pb.Command_RemoveStore{RemoveStore: &pb.RemoveStore{Store: storeID(0)}}}
	if err := CheckFormat(c.kv, remove); !errors.Is(err, status.Unsupported) {
		t.Errorf("nodes that do not know it are sent it: %v", err)
	}
	c.raise(Format)
	if err := CheckFormat(c.kv, remove); err != nil {
		t.Error(err)
	}
	v := c.filled("v", 1)
	c.refused(status.NotFound, "no store", &pb.Command{Op: &pb.Command_RemoveStore{RemoveStore: &pb.RemoveStore{Store: []byte("nobody's store 1")}}})
	c.refused(status.Conflict, "cairn store drain", remove)
	c.ok(&pb.Command{Op: &pb.Command_RetireStore{RetireStore: &pb.RetireStore{Store: storeID(0), Retired: true}}})
	c.refused(status.Held, "replica of volume v", remove)
	c.ok(detach(v))
	c.ok(removeVolume("v", 3600))
	c.ok(&pb.Command{Op: &pb.Command_PurgeVolume{PurgeVolume: &pb.PurgeVolume{Volume: "v"}}})
	c.tick(1)
	addOrphan(c.kv, storeID(0), 77, 78)
	c.ok(remove)
	if StoreByID(c.kv, storeID(0)) != nil || len(OrphansOf(c.kv, storeID(0))) != 1 {
		t.Error("a removed store is there, or what it was to drop is not")
	}
	c.refused(status.NotFound, "no store", remove)
	c.audit()
}

// CreateVolumes creates all of its volumes or none.
func TestCreateVolumesIsAtomic(t *testing.T) {
	c := newCluster(t)
	like := create("").GetCreateVolume()
	many := func(names ...string) *pb.Command {
		return &pb.Command{Op: &pb.Command_CreateVolumes{CreateVolumes: &pb.CreateVolumes{Like: like, Names: names}}}
	}
	if err := CheckFormat(c.kv, many("a")); !errors.Is(err, status.Unsupported) {
		t.Errorf("nodes that do not know it are sent it: %v", err)
	}
	c.raise(Format)
	c.ok(&pb.Command{Op: &pb.Command_SetTenant{SetTenant: &pb.SetTenant{Tenant: "acme", LogicalQuotaBytes: 5 * like.SizeBytes}}})
	like.Tenant = "acme"
	first := many("a", "b", "c")
	res := c.ok(first)
	if len(res.Volumes) != 3 || res.Volume != nil {
		t.Fatalf("created: %v", res)
	}
	for i, name := range []string{"a", "b", "c"} {
		if v := c.volume(name); v == nil || v.Id != res.Volumes[i].Id || v.Name != name || v.SizeBytes != like.SizeBytes || i > 0 && v.Id == res.Volumes[0].Id {
			t.Errorf("%s is %v, answered as %v", name, v, res.Volumes[i])
		}
	}
	if again := c.raw(first); !proto.Equal(again, res) { // the reply was lost
		t.Errorf("asked again: %v, first %v", again, res)
	}
	c.refused(status.Exists, "volume b already exists", many("x", "b"))
	c.refused(status.Invalid, "x is listed twice", many("x", "y", "x"))
	c.refused(status.Invalid, "name", many("x", "Not A Name"))
	c.refused(status.NoSpace, "tenant acme", many("x", "y", "z"))
	c.refused(status.Invalid, "1 to 256", many())
	c.refused(status.Invalid, "1 to 256", many(make([]string, 257)...))
	like.Thick, like.Tenant, like.SizeBytes = true, "", StoreBytes(c.kv)/9>>30<<30
	c.refused(status.NoSpace, "reserved or allocated", many("x", "y", "z", "zz"))
	for _, name := range []string{"x", "y", "z"} {
		if v := c.volume(name); v != nil {
			t.Errorf("refused, and there: %v", v)
		}
	}
	c.ok(many("x", "y", "z"))
	c.audit()
}

// A store's class is set by its host at each start, and defaults to fast.
func TestRegisterStoreSetsClass(t *testing.T) {
	c := newCluster(t)
	host := StoreByID(c.kv, storeID(0)).Host
	in := func(class string) *pb.Command {
		cmd := storeIn(0, 1, host)
		cmd.GetRegisterStore().Store.Class = class
		return cmd
	}
	for _, class := range []string{"", ClassSlow, ClassFast} {
		c.ok(in(class))
		want := class
		if class == "" {
			want = ClassFast
		}
		if got := ClassOf(StoreByID(c.kv, storeID(0))); got != want {
			t.Errorf("registered as %q, it is %s", class, got)
		}
	}
	c.refused(status.Invalid, "class", in("lukewarm"))
}

// A store that lost its data after a resync does not become in sync through that resync.
func TestResyncOfEarlierIncarnationIsRefused(t *testing.T) {
	c := fourHosts(t)
	c.ok(change(c.volume("v"), 2, 0))
	emptied := StoreByID(c.kv, storeID(1))
	emptied.Incarnation++
	c.ok(&pb.Command{Op: &pb.Command_RegisterStore{RegisterStore: &pb.RegisterStore{Store: emptied}}})
	res := c.do(change(c.volume("v"), 0, 2)).Members[0]
	if m := member(c.volume("v"), emptied.Id); status.Kind(res.Status) != status.Conflict || m.InSync {
		t.Fatalf("result %v, member %v; want a conflict and a member that is out of sync", res, m)
	}
}

// Before its state version, a host could store the field with its registration.
func TestHostCannotAcceptALossBeforeTheUpgrade(t *testing.T) {
	c := newCluster(t)
	c.raise(dataLossFormat - 1)
	c.ok(create("v"))
	v := c.ok(attach("v", "host-1", false)).Volume
	v = c.ok(allocate(v, v.Epoch, 0)).Volume
	s := StoreByID(c.kv, v.Members[0].Store)
	s.LossAccepted = true
	c.ok(&pb.Command{Op: &pb.Command_RegisterStore{RegisterStore: &pb.RegisterStore{Store: s}}})
	c.ok(&pb.Command{Op: &pb.Command_RetireStore{RetireStore: &pb.RetireStore{Store: s.Id, Retired: true}}})
	for _, version := range []uint32{dataLossFormat - 1, dataLossFormat} {
		c.raise(version)
		if c.ok(attach("v", "host-1", true)).Volume.Members[0].LossAccepted {
			t.Errorf("the loss is accepted at state version %d", version)
		}
	}
}
