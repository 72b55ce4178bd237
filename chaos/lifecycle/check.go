// This file compares the cluster with the model: settings, daemons, replica contents and space.

package lifecycle

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/proto/pb"
)

// checkSettings compares the metadata's volumes with a model's. Those that a restore or an import
// has not finished, and the one that fills the stores, are not in the model.
func (r *round) checkSettings(m *model) error {
	known := map[string]bool{filler: true}
	for _, id := range sortedKeys(m.volumes) {
		v := m.volumes[id]
		known[v.name] = true
		seen := r.volumes[v.name]
		if seen == nil {
			return violated(settings, "volume %s is missing", v.name)
		}
		undoable := seen.ShrunkFrom > 0 && seen.UndoUnixNs > time.Now().Add(time.Hour).UnixNano()
		for _, s := range []struct {
			what      string
			got, want any
		}{
			{"size", int64(seen.SizeBytes), v.size},
			{"deleted", seen.DeletedUnixNs > 0, v.deleted},
			{"shrink that can be undone", undoable, v.shrunkFrom > 0},
			{"replicas", int(seen.Replicas), v.replicas},
			{"tenant", seen.Tenant, v.tenant},
			{"tag", seen.Tags["note"], v.tag},
			{"IOPS limit", int(seen.Qos.GetIopsMax()), v.iops},
			{"opt-out of compression", seen.Uncompressed, v.uncompressed},
			{"snapshots", fmt.Sprint(userSnapshots(seen)), fmt.Sprint(sortedKeys(v.snapshots))},
		} {
			if s.got != s.want {
				return violated(settings, "volume %s: %s is %v, and should be %v", v.name, s.what, s.got, s.want)
			}
		}
		if !slices.Contains(v.keys, seen.WrappedBy) {
			return violated(settings, "volume %s: its key is %q, and should be one of %q", v.name, seen.WrappedBy, v.keys)
		}
	}
	for name := range r.volumes {
		if owner := r.volumes[name].Owner; owner != "" {
			return violated(settings, "volume %s still belongs to %s, which has ended", name, owner)
		}
		if !known[name] && !strings.HasSuffix(name, ".part") {
			return violated(settings, "volume %s should not exist", name)
		}
	}
	var vms []string
	if m.vm != nil && !m.vm.deleted {
		vms = []string{m.vm.name}
	}
	if !slices.Equal(r.vms, vms) {
		return violated(settings, "the VMs are %v, and should be %v", r.vms, vms)
	}
	return nil
}

// checkDaemons reports daemons that have exited unexpectedly, and what was found beside a step.
func (r *round) checkDaemons() error {
	if s := r.sick; s != nil {
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.err != nil {
			return s.err
		}
	}
	for _, d := range r.daemons() {
		if d.proc.Exited() && !r.sick.mayExit(d) {
			return violated(progress, "%s exited unexpectedly: %s", d.name, d.proc.LastLines(1))
		}
		if d.guard.Exited() {
			return violated(progress, "the fencing agent of %s exited unexpectedly: %s", d.name, d.proc.LastLines(3))
		}
	}
	return nil
}

// settle waits until all daemons answer and all replicas are in sync.
func (r *round) settle(ctx context.Context) error {
	return r.eventually(ctx, func() error {
		if err := r.observe(ctx); err != nil {
			return final(err)
		}
		for _, d := range r.hosts {
			if err := r.checkHost(d, len(d.disks)); err != nil {
				return err
			}
		}
		for _, v := range slices.Concat(r.byAge(), r.guestVolumes) {
			if err := r.checkReplicas(ctx, v); err != nil {
				return err
			}
		}
		return nil
	})
}

// awaitHost waits until a host is up with all its stores.
func (r *round) awaitHost(ctx context.Context, d *daemon) error {
	return r.eventually(ctx, func() error { return errors.Join(r.observe(ctx), r.checkHost(d, len(d.disks))) })
}

// checkHost requires that a host has reported since its process started, with the given number of
// working stores.
func (r *round) checkHost(d *daemon, stores int) error {
	h := r.hostState(d.name)
	if !h.GetUp() || h.LastSeenMs < 0 || r.observed.Add(-time.Duration(h.LastSeenMs+1)*time.Millisecond).Before(d.started) {
		return violated(progress, "%s runs, and is not up: %s", d.name, d.proc.LastLines(1))
	}
	working := 0
	for _, s := range h.Stores {
		if state := s.Usage.GetState(); s.Up && !r.isLost(s.Store.Id) && (state == "ok" || state == "slow" && r.sickDisks) { // that state outlasts its cause
			working++
		}
	}
	if working != stores {
		return violated(progress, "%s has %d working stores, and should have %d: %s", d.name, working, stores, d.proc.LastLines(1))
	}
	return nil
}

func (r *round) checkReplicas(ctx context.Context, v *pb.Volume) error {
	if v.DeletedUnixNs > 0 {
		return nil // it is repaired when it is undeleted
	}
	for _, m := range v.Members {
		if !m.InSync {
			return violated(progress, "the replica of %s on %s stays out of sync", v.Name, m.Host)
		}
	}
	chunks, err := r.chunks(ctx, v)
	for _, c := range chunks {
		if len(c.Filling) > 0 || len(c.Stores) != int(v.Replicas) && r.roomFor(int(v.Replicas)) {
			return violated(progress, "chunk %d of %s stays at %d of %d replicas, and %d being made", c.Index, v.Name, len(c.Stores), v.Replicas, len(c.Filling))
		}
	}
	return err
}

// exposure reports whether losing a host costs a volume a replica of some chunk, or the only
// in-sync replica.
func (r *round) exposure(ctx context.Context, v *pb.Volume, host string) (replica, only bool, err error) {
	chunks, err := r.chunks(ctx, v)
	for _, c := range chunks {
		here, elsewhere := false, false
		for _, m := range v.Members {
			if hasReplica(c, m) {
				here, elsewhere = here || m.Host == host, elsewhere || m.Host != host && m.InSync
			}
		}
		replica, only = replica || here, only || here && !elsewhere
	}
	return replica, only, err
}

func hasReplica(c *pb.Chunk, m *pb.Member) bool {
	return slices.ContainsFunc(c.Stores, func(id []byte) bool { return bytes.Equal(id, m.Store) })
}

// dependents lists the volumes whose own or inherited data exists on one host only.
func (r *round) dependents(ctx context.Context, host string) (names []string, err error) {
	if err := r.observe(ctx); err != nil {
		return nil, err
	}
	return r.dependentsAmong(ctx, r.byAge(), host)
}

// dependentsAmong needs origins before their clones.
func (r *round) dependentsAmong(ctx context.Context, volumes []*pb.Volume, host string) (names []string, err error) {
	depends := map[uint64]bool{}
	for _, v := range volumes {
		_, only, err := r.exposure(ctx, v, host)
		if err != nil {
			return nil, err
		}
		if depends[v.Id] = only || depends[v.Origin.GetVolumeId()]; depends[v.Id] {
			names = append(names, v.Name)
		}
	}
	return names, nil
}

// verifyEvent is the step "verify".
func verifyEvent(ctx context.Context, r *round, a []string) error {
	if r.usable(a[0]) == nil {
		return errSkipped
	}
	return r.verify(ctx, a[0], a[1])
}

func (r *round) verifyAll(ctx context.Context, first string) error {
	for _, id := range sortedKeys(r.model.volumes) {
		if r.usable(id) != nil {
			if err := r.verify(ctx, id, first); err != nil {
				return err
			}
		}
	}
	return nil
}

// verify reads a volume on each host that has a replica: a gateway reads from its own host's
// replica. It begins on first, where it also reads the snapshots; if first is "", it reads them on
// each of these hosts. It leaves the volume detached if it was.
func (r *round) verify(ctx context.Context, id, first string) error {
	if err := r.observe(ctx); err != nil {
		return err
	}
	inService, wasAttached := r.inService(), r.holder(id) != ""
	hosts := []string{first}
	for _, m := range r.seen(id).GetMembers() {
		if !slices.Contains(hosts, m.Host) {
			hosts = append(hosts, m.Host)
		}
	}
	if hosts = slices.DeleteFunc(hosts, func(h string) bool { return !slices.Contains(inService, h) }); len(hosts) == 0 {
		hosts = inService[:min(1, len(inService))]
	}
	for _, host := range hosts {
		if err := r.verifyOn(ctx, id, host); err != nil {
			return err
		}
	}
	if first != "" {
		hosts = hosts[:min(1, len(hosts))]
	}
	for _, name := range sortedKeys(r.model.volumes[id].snapshots) {
		if err := r.verifySnapshot(ctx, r.model.volumes[id], name, hosts); err != nil {
			return err
		}
	}
	if !wasAttached && len(hosts) > 0 {
		if _, err := r.insist(ctx, "volume", "detach", r.model.volumes[id].name, "--force"); err != nil {
			return err
		}
	}
	return r.observe(ctx)
}

// verifyOn attaches a volume on a host and reads it there.
func (r *round) verifyOn(ctx context.Context, id, host string) error {
	v := r.model.volumes[id]
	err := r.eventually(ctx, func() error {
		if err := r.observe(ctx); err != nil || r.holder(id) == host {
			return final(err)
		}
		_, err := r.must(ctx, r.attachArgs(id, host)...)
		return err
	})
	if err != nil {
		return err
	}
	return r.read(ctx, host, v.name, v.image)
}

func (r *round) verifySnapshot(ctx context.Context, v *volume, name string, hosts []string) error {
	export := v.name + "@" + name
	for _, host := range hosts {
		if _, err := r.insist(ctx, "volume", "attach", export, "--host", host); err != nil {
			return err
		}
		if err := r.read(ctx, host, export, v.snapshots[name].image); err != nil {
			return err
		}
	}
	_, err := r.insist(ctx, "volume", "detach", export, "--force")
	return err
}

// checkSpace waits until stores hold nothing, when all volumes are gone.
func (r *round) checkSpace(ctx context.Context) error {
	if r.restored {
		return nil // data unknown to restored metadata is kept on purpose
	}
	return r.eventually(ctx, func() error {
		if err := r.observe(ctx); err != nil {
			return final(err)
		}
		for _, h := range r.hostStates {
			for _, s := range h.Stores {
				if live := s.Usage.GetLiveBytes(); live > 0 && !r.isLost(s.Store.Id) {
					return violated(space, "all volumes are removed, and store %s on %s still holds %d bytes", storeID(s.Store)[:8], h.Host.Name, live)
				}
			}
		}
		return nil
	})
}
