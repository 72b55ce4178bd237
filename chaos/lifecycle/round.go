// This file runs one round, and defines the rules that it checks.

package lifecycle

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

// A rule is one of the things that the test checks.
type rule string

const (
	data       rule = "data"       // volumes, snapshots and backups hold what they should
	settings   rule = "settings"   // status 0 did what it says, and a refusal changed nothing
	refusal    rule = "refusal"    // a command that the manual promises is carried out
	truth      rule = "status"     // status is never better than the truth
	identity   rule = "identity"   // nothing foreign is taken, and nothing is made where something was
	binding    rule = "binding"    // a client gets the volume that it asked for
	progress   rule = "progress"   // commands end, daemons stay up, replicas return to sync
	space      rule = "space"      // what is removed frees its space
	healing    rule = "healing"    // what has failed permanently is replaced without a command
	uptime     rule = "uptime"     // a guest that was not told to stop keeps running, or is failed over
	hardware   rule = "hardware"   // a guest sees the same devices after every start
	accounting rule = "accounting" // every QEMU is known and within its tenant's quota
	trouble    rule = "trouble"    // no rule of the product: the test itself could not go on
)

// A violation is a broken rule. Any other error is a failure of the test harness.
type violation struct {
	rule rule
	text string
}

func (v *violation) Error() string { return v.text }

func violated(r rule, format string, args ...any) error {
	return &violation{r, fmt.Sprintf(format, args...)}
}

// errSkipped is the outcome of a step that cannot be taken in the current state.
var errSkipped = errors.New("skipped")

// round is one cluster, the model of what it holds, and what was done to its machines.
type round struct {
	*site
	patience     time.Duration // timeout for anything the cluster does automatically
	looksFor     rule          // while a failure is shrunk: the rule that it breaks
	coverage     *coverage
	hasQEMU      bool
	alwaysGuests bool
	nextRelease  func() (program string, err error)
	trace        func(format string, args ...any)

	step   Step // the one under way, without its interruption
	model  *model
	late   effect // of an abandoned command that has not taken effect, and still may
	stamps stamp

	unknown int // commands that have counted as interrupted because their outcome was unknown

	volumes    map[string]*pb.Volume // as the metadata had them last, by name; deleted ones too
	hostStates []*pb.HostState
	vms        []string
	takenOfVMs []string  // the names of all snapshots of VMs that were attempted
	observed   time.Time // before they were asked for

	guests       map[string]*guest // the model of the VMs that run
	guestVMs     map[string]*pb.VM // as the metadata had them last; they are not in vms
	guestVolumes []*pb.Volume      // likewise, and not in volumes; by age
	lastEvent    uint64            // the last one that was searched for failovers

	down              *daemon         // the host that is off or hangs
	stranded          map[string]bool // volumes that have data on that host alone
	admitted          string          // the last verdict that the cluster has admitted during this outage
	full              bool            // the stores are full
	lostStores        []string        // the ids of those that have failed permanently
	lostMeta          string          // the metadata node that has
	sick              *sickness
	failedExports     []string // those whose requests a sick disk was allowed to fail
	image             *daemon  // the host of which an image was saved
	returnToImage     func() error
	systemImages      []func() error // each returns a machine to the snapshot of its system disk
	saved             *metaBackup
	repositoryHosts   []string // of the registered repository; nil if that is not certain
	repositoryDamaged bool     // the registered repository has had damaged backups
	restored          bool     // the metadata has gone back, so stores keep data that it does not know
}

// begin starts the cluster.
func (r *round) begin(ctx context.Context, shape Shape) error {
	r.storeSize, r.model = shape.StoreSize, newModel()
	if err := r.install(ctx, shape.Metas, shape.Stores); err != nil {
		return err
	}
	if err := r.start(r.daemons()...); err != nil {
		return err
	}
	if err := r.settle(ctx); err != nil {
		return err
	}
	for len(r.hosts) < shape.Hosts {
		if _, err := r.joinHost(ctx, shape.Stores); err != nil {
			return err
		}
	}
	return r.settle(ctx)
}

// take carries out one step and checks its outcome.
func (r *round) take(ctx context.Context, step Step) error {
	r.trace("%v", step)
	r.step = Step{Op: step.Op, Args: step.Args}
	op := operationNamed(step.Op)
	if r.guarded && slices.Contains(needUnguarded, op.name) {
		r.trace("  skipped")
		return nil
	}
	if r.sick != nil && op.meetsFaults() {
		r.sick.extend()
	} else if r.sick != nil && op.name != "heal-disk" {
		if err := r.heal(ctx); err != nil {
			return err
		}
	}
	if op.event != nil {
		before := sortedKeys(r.model.volumes)
		met, err := r.expose(ctx, step)
		if err == nil {
			err = op.event(ctx, r, step.Args)
		}
		if errors.Is(err, errSkipped) {
			r.trace("  skipped")
			return nil
		}
		if len(op.args) > 0 && op.args[0] == argVolume {
			before = step.Args[:1]
		}
		r.coverage.add(op, before, done)
		if err != nil || op.name == "write" {
			return err
		}
		if op.meetsFaults() {
			r.coverage.meetAll(met)
		}
	} else if c := op.plan(r, step.Args); c == nil {
		r.trace("  skipped")
		return nil
	} else if err := r.execute(ctx, op, c, step.Interrupt); err != nil {
		return err
	}
	if err := cmp.Or(r.checkDaemons(), r.checkGuests(ctx)); err != nil || r.down == nil {
		return err
	}
	return r.checkStatus(ctx)
}

// end repairs all machines, verifies everything, removes it, and waits for its space.
func (r *round) end(ctx context.Context) error {
	r.trace("# the end: everything is verified and removed")
	if err := r.heal(ctx); err != nil && !errors.Is(err, errSkipped) {
		return err
	}
	if err := inOrder(ctx, r.repair, r.undeleteAll, r.settle, r.checkGuests, r.removeGuests); err != nil {
		return err
	}
	if err := r.verifyAll(ctx, ""); err != nil {
		return err
	}
	if err := r.verifyBackups(ctx); err != nil {
		return err
	}
	if err := inOrder(ctx, r.checkRecovered, r.checkRescue); err != nil || r.looksFor == data || r.looksFor == settings {
		return err
	}
	if err := r.discard(ctx, sortedKeys(r.volumes)...); err != nil {
		return err
	}
	return errors.Join(r.checkSpace(ctx), r.checkDaemons())
}

// inOrder calls functions until one fails.
func inOrder(ctx context.Context, calls ...func(context.Context) error) error {
	for _, call := range calls {
		if err := call(ctx); err != nil {
			return err
		}
	}
	return nil
}

// final marks an error with which the function eventually returns without retrying.
func final(err error) error { return machines.Final(err) }

// eventually repeats a check until it passes, and returns its last error if it does not.
func (r *round) eventually(ctx context.Context, check func() error) error {
	again := false
	err := machines.Wait{Every: 20 * time.Millisecond, Growth: 1, Timeout: r.patience}.Retry(ctx, func() error {
		if again {
			if err := r.checkDaemons(); err != nil {
				return final(err)
			}
		}
		again = true
		return check()
	})
	if err != nil {
		return cmp.Or(ctx.Err(), err)
	}
	return nil
}

// insist runs a command until it succeeds, and returns its output.
func (r *round) insist(ctx context.Context, args ...string) (out string, err error) {
	err = r.eventually(ctx, func() error {
		out, err = r.must(ctx, args...)
		return err
	})
	return out, err
}

// decode insists on a command, and reads its JSON output.
func (r *round) decode(ctx context.Context, into any, args ...string) error {
	out, err := r.insist(ctx, append(args, "-o", "json")...)
	if err != nil {
		return err
	}
	if err := json.Unmarshal([]byte(out), into); err != nil {
		return fmt.Errorf("`%s -o json`: %w", strings.Join(args, " "), err)
	}
	return nil
}

func (r *round) query(ctx context.Context, q *pb.QueryRequest) (*pb.QueryReply, error) {
	limited, cancel := context.WithTimeout(ctx, r.patience)
	defer cancel()
	defer r.tendMeanwhile(ctx)()
	reply, err := r.meta.Query(limited, q)
	if err != nil && ctx.Err() == nil {
		return nil, violated(progress, "the metadata does not answer: %v", err)
	}
	return reply, err
}

// observe reads the volumes and hosts from the metadata.
func (r *round) observe(ctx context.Context) error {
	r.observed = time.Now()
	volumes, err := r.query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Tenants{Tenants: true}, WithVolumes: true})
	if err != nil {
		return err
	}
	hosts, err := r.query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Hosts{Hosts: true}})
	if err != nil {
		return err
	}
	r.volumes, r.guestVolumes, r.hostStates = map[string]*pb.Volume{}, nil, hosts.Hosts
	for _, v := range volumes.Volumes {
		if strings.HasPrefix(v.Name, guestPrefix) {
			r.guestVolumes = append(r.guestVolumes, v)
		} else if v.DeletedUnixNs == 0 || r.volumes[v.Name] == nil {
			r.volumes[v.Name] = v
		}
	}
	slices.SortFunc(r.guestVolumes, olderFirst)
	return r.observeVMs(ctx)
}

func olderFirst(a, b *pb.Volume) int { return cmp.Compare(a.Id, b.Id) }

// byAge returns the metadata's volumes, origins before their clones.
func (r *round) byAge() []*pb.Volume {
	return slices.SortedFunc(maps.Values(r.volumes), olderFirst)
}

// chunks returns a volume's chunk map.
func (r *round) chunks(ctx context.Context, v *pb.Volume) ([]*pb.Chunk, error) {
	if v.ChunkCount == 0 {
		return nil, nil
	}
	reply, err := r.query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Volume{Volume: fmt.Sprint("id:", v.Id)}, WithChunks: true})
	return reply.GetChunks(), err
}

// seen returns the metadata's record of a volume of the model, or nil.
func (r *round) seen(id string) *pb.Volume {
	if v := r.model.volumes[id]; v != nil {
		return r.volumes[v.name]
	}
	return nil
}

// holder is the host on which a volume is attached for guests, or "".
func (r *round) holder(id string) string {
	if v := r.seen(id); !v.GetMaintenance() && !v.GetBorrowed() {
		return v.GetHolderHost()
	}
	return ""
}

// reachable returns a volume that is not deleted and whose data can be reached, or nil.
func (r *round) reachable(id string) *volume {
	if v := r.model.volumes[id]; v != nil && !v.deleted && !r.stranded[id] {
		return v
	}
	return nil
}

// usable returns a reachable volume that is not held by the host that is down, or nil.
func (r *round) usable(id string) *volume {
	if r.down != nil && r.seen(id).GetHolderHost() == r.down.name {
		return nil
	}
	return r.reachable(id)
}

// inService names the hosts that are up and accept new attachments and replicas.
func (r *round) inService() (names []string) {
	for _, h := range r.hostStates {
		if d := r.named(h.Host.Name); d != nil && d != r.down && !h.Host.Drained && h.Host.AwayUntilUnixNs == 0 {
			names = append(names, d.name)
		}
	}
	return names
}

// roomFor reports whether at least the given number of hosts have a store in service.
func (r *round) roomFor(replicas int) bool {
	n, hosts := 0, r.inService()
	for _, h := range r.hostStates {
		if slices.Contains(hosts, h.Host.Name) && slices.ContainsFunc(h.Stores, func(s *pb.StoreState) bool { return !s.Store.Retired }) {
			n++
		}
	}
	return n >= replicas
}

// hasClones reports whether a clone reads from one snapshot of a volume or, with "", from any.
func (r *round) hasClones(origin *pb.Volume, snapshot string) bool {
	for _, v := range r.volumes {
		if v.Origin != nil && v.Origin.VolumeId == origin.GetId() && (snapshot == "" || snapshotsOf(origin)[snapshot].GetId() == v.Origin.Layer) {
			return true
		}
	}
	return false
}

// snapshotsOf returns the snapshots of a volume by name: those of backups too, but not the hidden ones of rollbacks.
func snapshotsOf(v *pb.Volume) map[string]*pb.Layer {
	all := map[string]*pb.Layer{}
	for _, l := range v.GetLayers() {
		if l.State == pb.LayerState_LAYER_STATE_SNAPSHOT && l.Owner != state.OwnerRollback {
			all[l.Name] = l
		}
	}
	return all
}

// hasSnapshotAbove reports whether a volume has a snapshot, even a hidden one, that is larger than size.
func hasSnapshotAbove(v *pb.Volume, size int64) bool {
	return slices.ContainsFunc(v.GetLayers(), func(l *pb.Layer) bool {
		return l.State == pb.LayerState_LAYER_STATE_SNAPSHOT && int64(l.SizeBytes) > size
	})
}

// userSnapshots names the snapshots that are not those of backups or of the policy.
func userSnapshots(v *pb.Volume) []string {
	return slices.DeleteFunc(sortedKeys(snapshotsOf(v)), func(name string) bool { return kindOf(name) != name })
}

// kindOf returns "backup" or the policy's name for their snapshots, and otherwise the name itself.
func kindOf(snapshot string) string {
	if kind, _, _ := strings.Cut(snapshot, "-"); kind == "backup" || kind == policyName {
		return kind
	}
	return snapshot
}

// discard removes volumes permanently, whatever their state: clones before their origins.
func (r *round) discard(ctx context.Context, names ...string) error {
	for id, v := range r.model.volumes {
		if r.inVM(id) && slices.Contains(names, v.name) {
			if err := r.removeVMs(ctx, ""); err != nil {
				return err
			}
		}
	}
	if err := r.observe(ctx); err != nil {
		return err
	}
	for _, v := range slices.Backward(r.byAge()) {
		if !slices.Contains(names, v.Name) {
			continue
		}
		if err := r.destroy(ctx, v, r.insist); err != nil {
			return err
		}
	}
	maps.DeleteFunc(r.model.volumes, func(_ string, v *volume) bool { return slices.Contains(names, v.name) })
	return r.observe(ctx)
}

// destroy runs the commands that remove one volume permanently.
func (r *round) destroy(ctx context.Context, v *pb.Volume, run func(context.Context, ...string) (string, error)) error {
	commands := [][]string{{"volume", "detach", v.Name, "--force"}, {"volume", "rm", v.Name, "--now", "--force"}}
	if v.DeletedUnixNs > 0 {
		commands = [][]string{{"volume", "purge", fmt.Sprint("id:", v.Id)}}
	} else if v.HolderHost == "" {
		commands = commands[1:]
	}
	for _, args := range commands {
		if _, err := run(ctx, args...); err != nil {
			return err
		}
	}
	return nil
}

func (r *round) undeleteAll(ctx context.Context) error {
	for _, id := range sortedKeys(r.model.volumes) {
		if v := r.model.volumes[id]; v.deleted {
			if _, err := r.insist(ctx, "volume", "undelete", v.name); err != nil {
				return err
			}
			v.deleted = false
		}
	}
	return r.observe(ctx)
}
