// This file implements the failures that never end, and checks that the cluster heals itself: if every chunk
// has a current replica, and there is a quorum and room, all volumes become healthy without a command.

package lifecycle

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"syscall"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

// The permanent failures. The last two are power cuts of all machines.
const (
	deadHost    = "dead-host"
	deadDisk    = "dead-disk"
	hungDisk    = "hung-disk"
	hostOff     = "host-stays-off"
	diskMissing = "disk-stays-off"
)

const (
	argFailure argument = deadHost + "|" + deadDisk + "|" + hungDisk + "|" + hostOff + "|" + diskMissing
	argMoment  argument = "at-once|rebuilding"
)

const (
	unequalStores     = 3 // a host with so many stores has them in different sizes
	shortReplaceAfter = "5s"
	mostReplicas      = 3
)

func permanentFailures() []*operation {
	return []*operation{
		{name: "lose", args: []argument{argVolume, argFailure}, event: func(ctx context.Context, r *round, a []string) error {
			return r.lose(ctx, a[0], a[1:], false)
		}},
		{name: "lose-two", args: []argument{argVolume, argFailure, argFailure, argMoment}, event: func(ctx context.Context, r *round, a []string) error {
			return r.lose(ctx, a[0], a[1:3], a[3] == "rebuilding")
		}},
	}
}

func losesForGood(s Step) bool { return s.Op == "lose" || s.Op == "lose-two" }

func (r *round) isLost(store []byte) bool { return slices.Contains(r.lostStores, string(store)) }

// A victim is what one failure takes away.
type victim struct {
	failure string
	host    *daemon
	stores  []string // ids
	path    string   // of the disk; "": the whole machine
}

// lose has each failure take one replica of a volume's first chunk.
func (r *round) lose(ctx context.Context, id string, failures []string, duringRebuild bool) error {
	if err := inOrder(ctx, r.repair, r.returnToService, r.flushGuests); err != nil {
		return err
	}
	victims, err := r.chooseVictims(ctx, id, failures)
	if err != nil {
		return err
	}
	for i, v := range victims {
		if i > 0 && duringRebuild {
			if err := r.awaitRebuild(ctx); err != nil {
				return err
			}
		}
		r.trace("  %s: %s %s", v.failure, v.host.name, v.path)
		if err := r.strike(ctx, v); err != nil {
			return err
		}
	}
	if err := inOrder(ctx, r.observe, r.awaitExports, r.survivorsWrite, r.awaitRedundancy, r.awaitHealthy, r.drainAwaited, r.failOver, r.resume); err != nil {
		return err
	}
	return r.verifyAll(ctx, r.hosts[0].name)
}

// chooseVictims skips the step unless every chunk of every volume keeps a replica, and enough hosts are left.
func (r *round) chooseVictims(ctx context.Context, id string, failures []string) (victims []victim, err error) {
	if r.seen(id) == nil || len(r.guests) > 0 || !r.roomFor(mostReplicas+len(failures)) {
		return nil, errSkipped
	}
	if err := r.awaitRedundancy(ctx); err != nil {
		return nil, err
	}
	chunks, err := r.chunks(ctx, r.seen(id))
	if err != nil || len(chunks) == 0 {
		return nil, cmp.Or(err, errSkipped)
	}
	members := slices.DeleteFunc(slices.Clone(r.seen(id).Members), func(m *pb.Member) bool { return !hasReplica(chunks[0], m) })
	if len(members) < len(failures) {
		return nil, errSkipped
	}
	lost := slices.Clone(r.lostStores)
	for i, failure := range failures {
		v, err := r.victimOf(ctx, failure, members[(int(r.stamps)+i)%len(members)])
		if err != nil {
			return nil, err
		}
		victims, lost = append(victims, v), append(lost, v.stores...)
	}
	return victims, r.eachChunk(ctx, func(v *pb.Volume, c *pb.Chunk) error {
		if currentReplicas(v, c, lost) == 0 {
			return errSkipped
		}
		return nil
	})
}

func (r *round) victimOf(ctx context.Context, failure string, m *pb.Member) (victim, error) {
	v := victim{failure: failure, host: r.named(m.Host)}
	if failure == deadHost || failure == hostOff {
		for _, s := range r.hostState(m.Host).GetStores() {
			v.stores = append(v.stores, string(s.Store.Id))
		}
		return v, nil
	}
	if len(v.host.disks) == 1 { // other steps need a disk on each host
		return v, errSkipped
	}
	var shown struct{ Path string }
	err := r.decode(ctx, &shown, "store", "show", fmt.Sprintf("%x", m.Store))
	v.stores, v.path = []string{string(m.Store)}, shown.Path
	return v, err
}

// currentReplicas counts the hosts that have an in-sync replica of a chunk on a store that is not lost.
func currentReplicas(v *pb.Volume, c *pb.Chunk, lost []string) int {
	hosts := map[string]bool{}
	for _, m := range v.Members {
		if m.InSync && hasReplica(c, m) && !slices.Contains(lost, string(m.Store)) {
			hosts[m.Host] = true
		}
	}
	return len(hosts)
}

// eachChunk visits the chunks of all volumes, deleted ones too, until the first error.
func (r *round) eachChunk(ctx context.Context, visit func(*pb.Volume, *pb.Chunk) error) error {
	if err := r.observe(ctx); err != nil {
		return err
	}
	for _, v := range r.byAge() {
		chunks, err := r.chunks(ctx, v)
		if err != nil {
			return err
		}
		for _, c := range chunks {
			if err := visit(v, c); err != nil {
				return err
			}
		}
	}
	return nil
}

func (r *round) strike(ctx context.Context, v victim) (err error) {
	switch v.failure {
	case hostOff:
		r.blackOut()
	case diskMissing:
		r.blackOut()
		err = os.Remove(v.path)
	case deadDisk:
		err = r.breakDisk(ctx, v, "any fails EIO")
	case hungDisk:
		err = r.breakDisk(ctx, v, "any hangs")
	}
	if err != nil {
		return err
	}
	r.lostStores = append(r.lostStores, v.stores...)
	if d := v.host; v.path != "" {
		d.disks, d.deadDisks = slices.DeleteFunc(d.disks, func(path string) bool { return path == v.path }), append(d.deadDisks, v.path)
	} else {
		r.forget(d)
		for _, m := range r.onMachine(d.machine) {
			if len(r.metas) >= 3 { // the quorum must survive
				r.forget(m)
				r.lostMeta = m.name
			}
		}
	}
	return r.start(r.daemons()...)
}

// blackOut kills all daemons at one instant. They start again with a new boot ID, which tells them of a power loss.
func (r *round) blackOut() {
	send(syscall.SIGSTOP, r.daemons()...)
	stop(syscall.SIGKILL, r.daemons()...)
	r.powerOff(false, r.hosts...)
	r.bootID = fmt.Sprintf("00000000-0000-4000-8000-%012d", len(r.lostStores))
}

// breakDisk gives a disk a fault.
func (r *round) breakDisk(ctx context.Context, v victim, rule string) error {
	if err := r.awaitHost(ctx, v.host); err != nil {
		return err
	}
	if _, err := r.rig.AddDiskRule(v.host.name+"/"+filepath.Base(v.path), rule); err != nil {
		return err
	}
	return linux.Sleep(ctx, rulesDelay)
}

// awaitRebuild returns as soon as a lost replica is being rebuilt, or has been.
func (r *round) awaitRebuild(ctx context.Context) error {
	most := 0
	return r.eventually(ctx, func() error {
		waiting := 0
		err := r.eachChunk(ctx, func(_ *pb.Volume, c *pb.Chunk) error {
			if len(c.Filling) == 0 && slices.ContainsFunc(c.Stores, r.isLost) {
				waiting++
			}
			return nil
		})
		if most = max(most, waiting); err == nil && waiting == most && waiting > 0 {
			return violated(healing, "%d chunks have lost a replica, and none is being rebuilt", waiting)
		}
		return err
	})
}

// orphaned reports whether a volume is attached on a host that is lost.
func (r *round) orphaned(id string) bool { return r.holder(id) != "" && r.named(r.holder(id)) == nil }

// awaitExports keeps guests from connecting too early after a power cut. A host would take their retries for
// those of clients that have outlived it, and fail their flushes.
func (r *round) awaitExports(ctx context.Context) error {
	if r.bootID == "" {
		return nil
	}
	return r.eventually(ctx, func() error {
		listed, err := r.healthOfVolumes(ctx)
		for id, v := range r.model.volumes {
			if r.holder(id) != "" && !r.orphaned(id) && listed[v.name] == "unavailable" {
				return violated(healing, "after a power cut, %s stays unavailable on %s", v.name, r.holder(id))
			}
		}
		return err
	})
}

// survivorsWrite has the guests on the remaining hosts write and read. They may have to wait for a rebuild.
func (r *round) survivorsWrite(ctx context.Context) error {
	for _, id := range slices.DeleteFunc(sortedKeys(r.model.volumes), r.orphaned) {
		if err := r.guestWrites(ctx, id, int(r.stamps)); err != nil && !errors.Is(err, errSkipped) {
			return err
		}
	}
	return nil
}

// awaitRedundancy judges by the chunk maps and by what the test has broken, not by the cluster's assessment.
func (r *round) awaitRedundancy(ctx context.Context) error {
	return r.eventually(ctx, func() error {
		return r.eachChunk(ctx, func(v *pb.Volume, c *pb.Chunk) error {
			awaited := slices.DeleteFunc(r.awaited(v), func(m *pb.Member) bool { return !hasReplica(c, m) })
			if n := currentReplicas(v, c, r.lostStores); n != int(v.Replicas) || n+len(awaited) != len(c.Stores) {
				return violated(healing, "chunk %d of %s stays at %d current replicas on %d stores, and should have %d", c.Index, v.Name, n, len(c.Stores), v.Replicas)
			}
			return nil
		})
	})
}

// awaited returns the lost members that stay after their rebuild, because a single disk has gone on without them.
func (r *round) awaited(v *pb.Volume) []*pb.Member {
	return slices.DeleteFunc(slices.Clone(v.Members), func(m *pb.Member) bool { return !r.isLost(m.Store) || !state.Awaited(m) })
}

// drainAwaited gives those members up, as `cairn status` advises.
func (r *round) drainAwaited(ctx context.Context) error {
	stores := map[string]bool{}
	for _, v := range r.byAge() {
		for _, m := range r.awaited(v) {
			stores[fmt.Sprintf("%x", m.Store)] = true
		}
	}
	each := func(verb string) error {
		for _, id := range sortedKeys(stores) {
			if _, err := r.insist(ctx, "store", verb, id); err != nil {
				return err
			}
		}
		return nil
	}
	if err := each("drain"); err != nil {
		return err
	}
	if err := r.eventually(ctx, func() error {
		return r.eachChunk(ctx, func(v *pb.Volume, c *pb.Chunk) error {
			if slices.ContainsFunc(c.Stores, r.isLost) {
				return violated(healing, "chunk %d of %s stays on a lost store that is drained", c.Index, v.Name)
			}
			return nil
		})
	}); err != nil {
		return err
	}
	return each("resume") // later steps expect no retired store
}

// awaitHealthy requires that only the volumes attached on a lost host are still shown with a problem.
func (r *round) awaitHealthy(ctx context.Context) error {
	return r.eventually(ctx, func() error {
		listed, err := r.healthOfVolumes(ctx)
		for id, v := range r.model.volumes {
			if health, ok := listed[v.name]; ok && !v.deleted && (health == "healthy") == r.orphaned(id) {
				return violated(truth, "all replicas are rebuilt, and `volume ls` calls %s %s (attached on %q)", v.name, health, r.holder(id))
			}
		}
		return err
	})
}

// failOver moves the guests of lost hosts.
func (r *round) failOver(ctx context.Context) error {
	for _, id := range sortedKeys(r.model.volumes) {
		if !r.orphaned(id) {
			continue
		}
		if _, err := r.insist(ctx, "volume", "attach", r.model.volumes[id].name, "--host", r.hosts[0].name, "--takeover", "--force"); err != nil {
			return err
		}
	}
	return nil
}
