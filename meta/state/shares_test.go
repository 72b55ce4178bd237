package state

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// as applies a command of a caller in the key list, or of the leader if name is "".
func (c *cluster) as(name string, cmd *pb.Command) *pb.Result {
	_, cmd.Who, _ = strings.Cut(name, "/")
	if name == "" {
		cmd.Who = LeaderName
	}
	cmd.Session, cmd.Owner = "of "+name, name
	if c.kv.Get(key(tSession, cmd.Session)) == nil {
		c.raw(&pb.Command{Session: cmd.Session, Owner: name, Op: &pb.Command_OpenSession{OpenSession: &pb.OpenSession{}}})
	}
	cmd.Seq = u64(c.kv.Get(key(tSession, cmd.Session))[8:]) + 1
	return c.raw(cmd)
}

func noteOf(what string) *pb.Command {
	return &pb.Command{Op: &pb.Command_Note{Note: &pb.Note{What: what}}}
}

func creationOfTenant(name string) *pb.Command {
	return &pb.Command{Op: &pb.Command_SetTenant{SetTenant: &pb.SetTenant{Tenant: name}}}
}

func (h sharedHistory) size(kv KV) uint64 { return h.tenants.size(kv) + h.others.size(kv) }

// smallHistories shrinks the histories for one test, which must not be parallel.
func smallHistories(t *testing.T) {
	for _, h := range []*sharedHistory{&doneEvents, &refusedEvents, &endedTasks} {
		was := *h
		h.others.each, h.others.total, h.tenants.each, h.tenants.total = 40, 200, 10, 50
		t.Cleanup(func() { *h = was })
	}
}

func TestHistoryDisplacesOnlyTheCallerOrTheLargestShare(t *testing.T) {
	kv, h, random := NewMem(), sharedList{name: "x", each: 8, total: 20}, rand.New(rand.NewPCG(1, 2))
	model, size := map[string][]uint64{}, 0
	for entry := uint64(1); entry < 2000; entry++ {
		share := fmt.Sprint("user/", random.IntN(1+int(entry)/60))
		model[share] = append(model[share], entry)
		largest, from := 0, ""
		displaced := h.add(kv, share, entry)
		for name, entries := range model {
			if largest = max(largest, len(entries)); len(entries) > 0 && entries[0] == displaced {
				from = name
			}
		}
		full := len(model[share]) > 8
		if full && from != share || !full && size == 20 && len(model[from]) != largest || !full && size < 20 && displaced != 0 {
			t.Fatalf("entry %d of %s displaces %d of %v", entry, share, displaced, model)
		}
		if size++; displaced != 0 {
			model[from], size = model[from][1:], size-1
		}
		if got := h.entries(kv, share); !slices.Equal(got, model[share]) || len(kv.m) > 1+3*size {
			t.Fatalf("%s has %v, want %v; %d keys", share, got, model[share], len(kv.m))
		}
	}
}

func TestNoCallerDisplacesAnothersEvents(t *testing.T) {
	smallHistories(t)
	c := newTaskCluster(t)
	c.ok(creationOfTenant("acme"))
	c.ok(creationOfTenant("globex"))
	checkpoint := noteOf("checkpoint")
	checkpoint.GetNote().Noticed = &pb.Noticed{What: &pb.Noticed_AuditEnds{AuditEnds: &pb.AuditEnds{}}}
	c.as("", checkpoint)
	for _, name := range []string{"", "host/host-1", "user/ann", "tenant/globex/gus"} {
		c.as(name, noteOf("kept"))
		c.as(name, create("Refused"))
	}
	before := Events(c.kv, 0, 0)
	for i := range 60 {
		user, volume := fmt.Sprint("tenant/acme/u", i%7), create(fmt.Sprint("acme.", i))
		volume.GetCreateVolume().Tenant = "acme"
		id := c.as(user, volume).Volume.Id
		c.as(user, create(strings.Repeat("<", 100_000)))
		epoch := c.as("host/host-1", &pb.Command{Op: &pb.Command_Attach{Attach: &pb.Attach{Volume: idName(id), Host: "host-1", Session: "gw"}}}).Volume.Epoch
		c.as("host/host-1", &pb.Command{Op: &pb.Command_Detach{Detach: &pb.Detach{VolumeId: id, Epoch: epoch}}})
		removed := c.as(user, &pb.Command{Op: &pb.Command_DeleteVolume{DeleteVolume: &pb.DeleteVolume{Volume: idName(id), KeepSeconds: 1}}})
		c.raw(&pb.Command{Who: LeaderName, TimeUnixNs: removed.Volume.PurgeUnixNs, ClockNs: Clock(c.kv) + 2e9, Op: &pb.Command_Housekeeping{Housekeeping: &pb.Housekeeping{}}})
		c.as("user/eve", noteOf("flood"))
	}
	all := Events(c.kv, 0, 0)
	if len(all) != len(before)+10+10+40 || all[len(before)-1].Seq != before[len(before)-1].Seq || len(DeletedVolumes(c.kv)) > 0 {
		t.Fatalf("%d events were kept before the flood, and %d after it", len(before), len(all))
	}
	if slices.ContainsFunc(all, func(e *pb.Event) bool { return len(e.Outcome) > maxTextBytes+3 }) {
		t.Error("an event has no bound")
	}
	for range 50 {
		c.as("", noteOf("flood"))
	}
	if !slices.ContainsFunc(Events(c.kv, 0, 0), func(e *pb.Event) bool { return e.What == "checkpoint" }) {
		t.Error("the cluster's events have displaced an audit checkpoint")
	}

	all = Events(c.kv, 0, 0) // their numbers have gaps
	for _, last := range []int{1, 8, 45, len(all) - 1, len(all), 5000} {
		if got := LastEvents(c.kv, 0, 0, last); len(got) != min(last, len(all)) || got[0].Seq != all[len(all)-len(got)].Seq {
			t.Errorf("the last %d of %d events are %d", last, len(all), len(got))
		}
	}
	if got := LastEvents(c.kv, all[len(all)-4].Seq, 2, 9); len(got) != 2 || got[0].Seq != all[len(all)-3].Seq {
		t.Errorf("a page of the last events: %v", got)
	}
	theirs := scope{c.kv, "globex"}
	if first := theirs.events(&pb.Events{Limit: 1}); len(first) != 1 || first[0].What != "kept" || len(theirs.events(&pb.Events{After: first[0].Seq})) != 1 {
		t.Errorf("a tenant's first page: %v", first)
	}
}

// eventsSaying counts the events that contain a text.
func (c *cluster) eventsSaying(text string) int {
	return len(slices.DeleteFunc(Events(c.kv, 0, 0), func(e *pb.Event) bool { return !strings.Contains(e.What, text) }))
}

// The log of a cluster that has run for long enough is always full.
func TestTenantDisplacesNothingFromAFullLog(t *testing.T) {
	smallHistories(t)
	c := newTaskCluster(t)
	c.ok(creationOfTenant("acme"))
	for i := range 240 {
		c.as(fmt.Sprint("host/host-", i%6), noteOf("kept"))
	}
	before := c.eventsSaying("kept")
	for range 20 {
		c.as("tenant/acme/ann", noteOf("flood"))
	}
	if after := c.eventsSaying("kept"); after != before || before > 200 {
		t.Errorf("%d of %d events are left", after, before)
	}
}

func TestWhatATenantMakesTheClusterDoCountsForTheTenant(t *testing.T) {
	c := newTaskCluster(t)
	c.ok(creationOfTenant("acme"))
	volume := create("acme.v")
	volume.GetCreateVolume().Tenant = "acme"
	c.ok(volume)
	c.vmOf("acme.a", 1, &pb.VMNeeds{Tenant: "acme"})
	put(c.kv, trustKey, &pb.Trust{Keys: []*pb.Identity{{Name: "tenant/acme/ann", UntilUnixNs: -1}}})
	counts := func(what string, cause func()) {
		share := tenantShare(c.kv, "acme")
		before := len(doneEvents.tenants.entries(c.kv, share))
		if cause(); len(doneEvents.tenants.entries(c.kv, share)) != before+1 {
			t.Errorf("%s does not count for the tenant: %v", what, LastEvents(c.kv, 0, 0, 1))
		}
	}
	counts("the placement of a VM", func() {
		vm := VMByName(c.kv, "acme.a")
		(&apply{kv: c.kv, who: QueueName, cmd: &pb.Command{Op: &pb.Command_BindVm{BindVm: &pb.BindVM{Vm: vm.Name}}}}).event("placed")
	})
	for _, name := range []string{"acme.v", "acme.v@s"} {
		counts("an I/O error of "+name, func() {
			c.as("host/host-1", &pb.Command{Op: &pb.Command_Note{Note: VolumeNote(name, "a client request failed: no space")}})
		})
	}
	counts("a token's expiry", func() {
		c.raw(&pb.Command{Who: LeaderName, Op: &pb.Command_Housekeeping{Housekeeping: &pb.Housekeeping{CloseKeys: true}}})
	})
}

func TestUpgradeKeepsEventsBeyondATenantsShare(t *testing.T) {
	smallHistories(t)
	c := newCluster(t)
	c.raise(6)
	c.ok(creationOfTenant("acme"))
	for i := range 15 {
		c.as("tenant/acme/ann", noteOf(fmt.Sprint("kept ", i)))
	}
	c.raise(Format)
	theirs := scope{c.kv, "acme"}.events(nil)
	if n := c.eventsSaying("kept"); n != 15 || len(theirs) != 10 || theirs[0].What != "kept 5" {
		t.Errorf("%d events are left, and the tenant sees %v", n, theirs)
	}
}

func TestNoCallerDisplacesAnothersEndedTasks(t *testing.T) {
	smallHistories(t)
	c := newTaskCluster(t)
	end := func(tenant, creator string) uint64 {
		a := &apply{kv: c.kv}
		row, err := a.startTask(&pb.Task{Kind: "test", Tenant: tenant, Creator: creator})
		if err != nil {
			t.Fatal(err)
		}
		a.endTask(row, taskDone, "")
		return row.Id
	}
	kept := []uint64{end("", ""), end("", "user/ann"), end("globex", "tenant/globex/gus")}
	for i := range 50 {
		end("acme", fmt.Sprint("tenant/acme/u", i))
		end("", "user/eve")
	}
	for _, id := range kept {
		c.taskIs(id, taskDone)
	}
	if n := len(Tasks(c.kv)); n != 3+10+40 {
		t.Errorf("%d tasks are kept", n)
	}
}

func TestNoCallerFillsTheTaskQueue(t *testing.T) {
	c := newTaskCluster(t)
	for _, k := range []struct {
		all, own int
		want     status.Kind
	}{
		{MaxTenantTasks, MaxTenantTasks - 1, status.OK}, {MaxTenantTasks, MaxTenantTasks, status.TooBig},
		{MaxTasks - reservedTasks, fewTasks, status.TooBig}, {MaxTasks - 1, fewTasks - 1, status.OK}, {MaxTasks, 0, status.TooBig},
	} {
		c.kv.Set(key(tTaskIndex, "n"), put64(uint64(k.all)))
		c.kv.Set(key(tTaskIndex, "n", "user/eve"), put64(uint64(k.own)))
		res := c.as("user/eve", newTaskOf(nil))
		if status.Kind(res.Status) != k.want || k.want == status.OK && activeTasks(c.kv, "user/eve") != k.own+1 {
			t.Errorf("with %d of %d tasks: %v", k.own, k.all, res)
		}
	}
}

// The name that a host passes on shows a tenant its own events, and nobody else's.
func TestEventOfAHostNamesItsUser(t *testing.T) {
	c := newTaskCluster(t)
	c.ok(creationOfTenant("acme"))
	c.vmOf("acme.a", 1, &pb.VMNeeds{Tenant: "acme"})
	for _, what := range []string{"VM acme.a: reset", "VM other: reset"} {
		note := noteOf(what)
		note.ForUser = "acme/ann"
		c.as("host/host-1", note)
		if e := LastEvents(c.kv, 0, 0, 1)[0]; e.Who != "host-1" || e.ForUser != "acme/ann" {
			t.Errorf("%v", e)
		}
	}
	if got := (scope{kv: c.kv, tenant: "acme"}).events(nil); len(got) != 1 || got[0].Who != "acme/ann" || got[0].What != "VM acme.a: reset" {
		t.Errorf("the tenant sees %v", got)
	}
}
