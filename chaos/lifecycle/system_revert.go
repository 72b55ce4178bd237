// This file takes the system disks of all machines back to a snapshot, while the data disks stay.

package lifecycle

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"syscall"

	"github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

// systemReverts are drawn together (queueEpisode). A script must not change between the two steps what no store records:
// VMs, policies, limits and machines. Nor may it purge a volume.
func systemReverts() []*operation {
	return []*operation{
		{name: "save-system-disks", event: saveSystemDisks},
		{name: "revert-system-disks", after: "save-system-disks", event: revertSystemDisks},
		{name: "lose-last-second", args: []argument{argVolume}, event: loseLastSecond},
	}
}

// recordedOperations change only what the stores record.
var recordedOperations = []string{"create", "attach", "detach", "grow", "shrink", "undo-shrink", "rm", "undelete", "rename",
	"snapshot", "group-snapshot", "snapshot-rm", "rollback", "clone"}

// An episode takes disks back in time, at most once in a round.
type episode struct {
	at     int  // the step from which it is due; 0 for never
	revert bool // of the system disks; otherwise one host loses its last second
	left   int  // operations until the revert
	usual  []*operation
}

// episodeOfRound has its own random numbers, so that the other rounds of a seed stay as they are.
func episodeOfRound(seed, number uint64) episode {
	rng := rand.New(rand.NewPCG(seed, ^number))
	if kind := number % 4; kind >= 2 {
		return episode{at: 25 + rng.IntN(50), revert: kind == 3, left: 4 + rng.IntN(12)}
	}
	return episode{}
}

// queueEpisode queues the next step of the round's episode, if one is due.
func (g *generator) queueEpisode() {
	switch e := &g.episode; {
	case e.usual != nil && e.left > 0:
		e.left--
	case e.usual != nil:
		g.enabled, e.usual = e.usual, nil
		g.queue = append(g.queue, Step{Op: "revert-system-disks"})
	case e.at == 0 || g.coverage.steps < e.at || !g.mayGoBack():
	case e.revert:
		e.at, e.usual = 0, g.enabled
		g.enabled = slices.DeleteFunc(slices.Clone(operations), func(op *operation) bool { return !slices.Contains(recordedOperations, op.name) })
		g.queue = append(g.queue, Step{Op: "save-system-disks"})
	case len(g.hosts) >= 3 && !g.impaired():
		id := g.volume(func(id string, _ *volume) bool { return g.mayLoseLastSecond(id) })
		if id == "" {
			id = g.name("v")
			g.queue = append(g.queue, Step{Op: "create", Args: []string{id, "64M", "2", noKey}}, Step{Op: "attach", Args: []string{id, g.hosts[0].name}}, Step{Op: "write", Args: []string{id, "1"}})
		}
		e.at, g.queue = 0, append(g.queue, Step{Op: "lose-last-second", Args: []string{id}})
	}
}

// mayGoBack reports whether the model can follow an episode: no guest runs, no command is in doubt, and the stores
// have no volumes that a restore has left behind.
func (r *round) mayGoBack() bool {
	return len(r.guestVolumes) == 0 && !r.guarded && r.late == nil && !r.restored && len(r.model.volumes) > 0
}

// prepareEpisode ends all other faults, and removes what interrupted copies have left. It skips the step for a program that has no eras.
func (r *round) prepareEpisode(ctx context.Context) error {
	reply, err := r.query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Tenants{Tenants: true}})
	if err != nil || reply.StateVersion < state.RevertFormat {
		return cmp.Or(err, errSkipped)
	}
	if err := inOrder(ctx, r.repair, r.returnToService, r.awaitTasks, r.undeleteAll, r.settle); err != nil {
		return err
	}
	return r.discard(ctx, r.incompleteVolumes()...)
}

func saveSystemDisks(ctx context.Context, r *round, _ []string) error {
	if err := r.prepareEpisode(ctx); err != nil {
		return err
	}
	defer send(syscall.SIGCONT, r.daemons()...)
	for _, d := range r.daemons() {
		if err := freeze(ctx, d); err != nil {
			return err
		}
	}
	r.systemImages = nil
	for _, d := range r.daemons() {
		restore, err := r.rig.SaveSystemDisk(ctx, d.name)
		if err != nil {
			return err
		}
		r.systemImages = append(r.systemImages, restore)
	}
	return nil
}

// recordAll writes to each volume, because one without data is on no store. Writes do not wait for its record, so it then does.
func (r *round) recordAll(ctx context.Context) error {
	for _, id := range sortedKeys(r.model.volumes) {
		if err := r.verifyOn(ctx, id, cmp.Or(r.holder(id), r.hosts[0].name)); err != nil {
			return err
		}
		if err := r.writeFirstBlock(ctx, id); err != nil {
			return err
		}
		if _, err := r.insist(ctx, "volume", "detach", r.model.volumes[id].name, "--force"); err != nil {
			return err
		}
	}
	if err := r.settle(ctx); err != nil {
		return err
	}
	return r.eventually(ctx, func() error {
		for _, v := range r.byAge() {
			h := r.hostState(v.Members[0].Host).Host
			if _, err := client.CallHost(ctx, r.meta, h, pb.HostControlClient.RecordVolume, &pb.RecordVolumeRequest{VolumeId: v.Id}); err != nil {
				return violated(progress, "%s does not record %s: %v", h.Name, v.Name, err)
			}
		}
		return nil
	})
}

// revertSystemDisks requires that the cluster notices by itself, and that `volume trust` brings back what the model has.
func revertSystemDisks(ctx context.Context, r *round, _ []string) error {
	if r.systemImages == nil {
		return errSkipped
	}
	if err := inOrder(ctx, r.prepareEpisode, r.recordAll); err != nil {
		return err
	}
	before := r.byAge()
	stop(syscall.SIGKILL, r.daemons()...)
	r.powerOff(false, r.hosts...)
	r.machinesChanged()
	for _, restore := range r.systemImages {
		if err := restore(); err != nil {
			return err
		}
	}
	r.systemImages = nil
	if err := r.start(r.daemons()...); err != nil {
		return err
	}
	for _, d := range r.hosts {
		if err := r.awaitHost(ctx, d); err != nil {
			return err
		}
	}
	for _, v := range r.byAge() {
		if v.RestoredUnixNs == 0 {
			return violated(identity, "the system disks were reverted, and volume %s is open", v.Name)
		}
	}
	if _, err := r.insist(ctx, "volume", "trust", "--all"); err != nil {
		return err
	}
	if _, err := r.insist(ctx, "task", "resume"); err != nil {
		return err
	}
	if err := r.observe(ctx); err != nil {
		return err
	}
	for _, v := range before {
		if now := r.volumes[v.Name]; now.GetId() != v.Id {
			return violated(identity, "after the system disks were reverted, %s is volume %d instead of %d", v.Name, now.GetId(), v.Id)
		}
	}
	if err := r.checkSettings(r.model); err != nil {
		return fmt.Errorf("after the system disks were reverted: %w", err)
	}
	if err := r.verifyAll(ctx, ""); err != nil {
		return fmt.Errorf("after the system disks were reverted: %w", err)
	}
	return r.resume(ctx)
}
