package lifecycle

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/cairnstore/cairn/proto/pb"
)

// identityEvents add, remove, clone, reinstall and readdress machines and disks.
func identityEvents() []*operation {
	return []*operation{
		{name: "readdress", args: []argument{argHost}, commands: []string{"host set-address"}, weight: 3, event: readdress, draw: quietHost},
		{name: "reinstall", args: []argument{argHost}, commands: []string{"host token", "volume recover"}, weight: 2, event: reinstall, draw: quietHost},
		{name: "new-cluster", args: []argument{argHost}, weight: 2, event: newCluster, draw: quietHost},
		{name: "clone-machine", args: []argument{argHost}, weight: 2, event: cloneMachine, draw: quietHost},
		{name: "lose-host", args: []argument{argHost, "detach|lost|ban"}, commands: []string{"host rm", "host lost", "host ban"}, weight: 2, event: loseHost,
			draw: func(g *generator) []string {
				return when(len(g.hosts) > 3 && !g.impaired(), all(g.anyHost(), g.oneOf("detach", "lost", "ban")))
			}},
		{name: "replace-disk", args: []argument{argHost, "new-path|same-path"}, commands: []string{"store rm", "store format"}, weight: 2, event: replaceDisk,
			draw: func(g *generator) []string {
				return when(!g.impaired() && (len(g.hosts) > 3 || len(g.hosts[0].disks) > 1), all(g.anyHost(), g.oneOf("new-path", "same-path")))
			}},
		{name: "grow-disk", args: []argument{argHost}, commands: []string{"store grow"}, weight: 1, event: growDisk,
			draw: func(g *generator) []string { return when(g.storeSize != smallStore, quietHost(g)) }},
	}
}

// maxMachines bounds the addresses that a round uses.
const maxMachines = 200

// machinesChanged makes backups of the metadata and images of hosts obsolete. The manual asks
// for a new backup after such a change.
func (r *round) machinesChanged() { r.saved, r.image = nil, nil }

// joinHost adds a host to the running cluster.
func (r *round) joinHost(ctx context.Context, stores int) (*daemon, error) {
	d, err := r.newHost(ctx, stores)
	if err != nil {
		return nil, err
	}
	return d, r.start(d)
}

func (r *round) newHost(ctx context.Context, stores int, tokenFlags ...string) (*daemon, error) {
	token, err := r.insist(ctx, append([]string{"host", "token"}, tokenFlags...)...)
	if err != nil {
		return nil, err
	}
	config := maps.Clone(r.hosts[0].config)
	delete(config, "first_keys")
	config["join_token"] = token
	return r.addHost(r.nextMachine(), stores, config)
}

// forget ends a daemon and takes it out of the round's cluster.
func (r *round) forget(d *daemon) {
	stop(syscall.SIGKILL, d)
	r.powerOff(false, d)
	is := func(other *daemon) bool { return other == d }
	r.hosts, r.metas = slices.DeleteFunc(r.hosts, is), slices.DeleteFunc(r.metas, is)
}

// readdress gives a machine another address. Only that machine is restarted, unless it has the only
// metadata node, and its files are edited: the other daemons could not learn the new address.
func readdress(ctx context.Context, r *round, a []string) error {
	d, err := r.subject(ctx, a[0])
	if err != nil || r.machines >= maxMachines {
		return cmp.Or(err, errSkipped)
	}
	moved := r.onMachine(d.machine)
	restarted := moved
	if len(moved) > 1 && len(r.metas) == 1 {
		restarted = r.daemons()
	}
	machine := r.nextMachine()
	if machine%2 == 0 { // otherwise by editing the files
		restarted = moved
		if err := r.setAddress(ctx, moved, machine); err != nil {
			return err
		}
	}
	stop(syscall.SIGTERM, restarted...)
	r.machinesChanged()
	if err := r.move(map[int]int{d.machine: machine}); err != nil {
		return err
	}
	if err := r.resume(ctx); err != nil {
		return err
	}
	return r.checkQuorum(ctx)
}

// setAddress runs `cairn host set-address` for each running daemon of a machine.
func (r *round) setAddress(ctx context.Context, daemons []*daemon, machine int) error {
	for _, d := range daemons {
		if _, err := r.insist(ctx, "host", "set-address", r.ip(machine), "--config-dir", d.dir); err != nil {
			return err
		}
	}
	return nil
}

// reinstall wipes a host's system disk and keeps its data disks. Volumes that have no other replica
// to compare with are recovered, and must have lost nothing.
func reinstall(ctx context.Context, r *round, a []string) error {
	d, err := r.subject(ctx, a[0])
	if err != nil {
		return err
	}
	if err := inOrder(ctx, r.returnToService, r.undeleteAll, r.discardIncomplete, r.settle); err != nil {
		return err
	}
	stop(syscall.SIGTERM, d)
	r.powerOff(true, d)
	r.machinesChanged()
	token, err := r.insist(ctx, "host", "token", "--for", d.name)
	if err != nil {
		return err
	}
	delete(d.config, "first_keys")
	d.config["join_token"] = token
	if err := errors.Join(os.RemoveAll(d.systemDisk()), r.start(d)); err != nil {
		return err
	}
	if err := r.awaitHost(ctx, d); err != nil {
		return err
	}
	for _, v := range r.byAge() {
		if err := r.recoverIfNeeded(ctx, v); err != nil {
			return err
		}
	}
	if err := r.resume(ctx); err != nil {
		return err
	}
	return r.verifyAll(ctx, d.name)
}

// incompleteVolumes names the volumes that interrupted imports and restores have left.
func (r *round) incompleteVolumes() []string {
	return slices.DeleteFunc(sortedKeys(r.volumes), func(name string) bool { return !strings.HasSuffix(name, ".part") })
}

func (r *round) discardIncomplete(ctx context.Context) error {
	return r.discard(ctx, r.incompleteVolumes()...)
}

// recoverIfNeeded recovers a volume that has a chunk without a replica in sync.
func (r *round) recoverIfNeeded(ctx context.Context, v *pb.Volume) error {
	chunks, err := r.chunks(ctx, v)
	if err != nil || !slices.ContainsFunc(chunks, func(c *pb.Chunk) bool {
		return !slices.ContainsFunc(v.Members, func(m *pb.Member) bool { return m.InSync && hasReplica(c, m) })
	}) {
		return err
	}
	return r.recoverVolume(ctx, v.Name)
}

// recoverVolume detaches a volume, accepts the report of `volume recover`, and clears the warning.
func (r *round) recoverVolume(ctx context.Context, name string, flags ...string) error {
	err := r.eventually(ctx, func() error {
		if err := r.observe(ctx); err != nil {
			return final(err)
		}
		if r.volumes[name].GetHolderHost() != "" {
			if _, err := r.must(ctx, "volume", "detach", name, "--force"); err != nil {
				return err
			}
		}
		out, err := r.must(ctx, append([]string{"volume", "recover", name, "-o", "json"}, flags...)...)
		if err != nil {
			return err
		}
		var report struct{ Token string }
		if err := json.Unmarshal([]byte(out), &report); err != nil {
			return final(fmt.Errorf("`volume recover -o json`: %w", err))
		}
		_, err = r.must(ctx, append([]string{"volume", "recover", name, "--accept", report.Token}, flags...)...)
		return err
	})
	if err == nil {
		_, err = r.insist(ctx, "volume", "trust", name)
	}
	return err
}

// newCluster installs a machine from scratch, as a cluster of its own with the same default
// name, and leaves its data disks in. That cluster must not take them. Then the machine gets its
// old system back, and its replicas must be intact.
func newCluster(ctx context.Context, r *round, a []string) error {
	d, err := r.subject(ctx, a[0])
	if err != nil || r.machines >= maxMachines {
		return cmp.Or(err, errSkipped)
	}
	own := r.hostState(d.name).GetStores()
	stop(syscall.SIGTERM, d)
	dir := filepath.Join(r.dir, "other")
	other := &round{site: &site{program: r.program, dir: dir, subnet: r.subnet, storeSize: r.storeSize, machines: maxMachines}, patience: r.patience}
	err = errors.Join(os.Mkdir(dir, 0o700), other.useDisks(ctx, d.disks, own))
	if err = errors.Join(err, other.close(), os.RemoveAll(dir), r.start(d)); err != nil {
		return err
	}
	if err := r.resume(ctx); err != nil {
		return err
	}
	return r.verifyAll(ctx, d.name)
}

// useDisks starts a cluster of one machine that has a new disk, and some of another cluster.
func (r *round) useDisks(ctx context.Context, disks []string, foreign []*pb.StoreState) error {
	if err := r.install(ctx, 1, 1); err != nil {
		return err
	}
	d := r.hosts[0]
	d.disks = append(slices.Clone(disks), d.disks...)
	if err := r.start(r.daemons()...); err != nil {
		return err
	}
	return r.eventually(ctx, func() error {
		if err := r.observe(ctx); err != nil {
			return final(err)
		}
		if id := r.sharedStore(d.name, foreign); id != "" {
			return final(violated(identity, "a new cluster has taken store %s of another cluster", id))
		}
		return r.checkHost(d, 1)
	})
}

// sharedStore returns the id of one of these stores that the metadata has on a host, or "".
func (r *round) sharedStore(host string, stores []*pb.StoreState) string {
	for _, s := range r.hostState(host).GetStores() {
		if slices.ContainsFunc(stores, func(o *pb.StoreState) bool { return storeID(o.Store) == storeID(s.Store) }) {
			return storeID(s.Store)[:8]
		}
	}
	return ""
}

// cloneMachine starts a copy of a running host, disks included, as a new host.
func cloneMachine(ctx context.Context, r *round, a []string) error {
	d, err := r.subject(ctx, a[0])
	if err != nil || r.machines >= maxMachines {
		return cmp.Or(err, errSkipped)
	}
	own := r.hostState(d.name).GetStores()
	clone, err := r.newHost(ctx, len(d.disks))
	if err != nil {
		return err
	}
	r.machinesChanged()
	if err := errors.Join(r.configure(clone), r.rig.CopyDisks(ctx, d.name, clone.name), r.start(clone)); err != nil {
		return err
	}
	err = r.eventually(ctx, func() error {
		if err := r.observe(ctx); err != nil {
			return final(err)
		}
		if id := r.sharedStore(clone.name, own); id != "" {
			return final(violated(identity, "a clone of %s has taken its store %s while it runs", d.name, id))
		}
		return r.checkHost(clone, 0)
	})
	if r.forget(clone); err != nil {
		return err
	}
	if err := r.removeHost(ctx, clone); err != nil {
		return err
	}
	return r.resume(ctx)
}

// removeHost takes a host that will never return out of the metadata.
func (r *round) removeHost(ctx context.Context, d *daemon) error {
	for _, verb := range []string{"drain", "rm"} {
		if _, err := r.insist(ctx, "host", verb, d.name); err != nil {
			return err
		}
	}
	return errors.Join(os.RemoveAll(d.dir), r.observe(ctx))
}

// loseHost destroys a host. Its volumes are detached without it, its replicas are rebuilt, and a
// new host joins.
func loseHost(ctx context.Context, r *round, a []string) error {
	d, err := r.subject(ctx, a[0])
	if err != nil || len(r.hosts) < 4 || r.machines >= maxMachines {
		return cmp.Or(err, errSkipped)
	}
	if err := inOrder(ctx, r.returnToService, r.undeleteAll, r.resumeGuests, r.settle); err != nil {
		return err
	}
	if err := r.expendable(ctx, d); err != nil {
		return err
	}
	r.machinesChanged()
	r.forget(d)
	if a[1] != "detach" {
		if _, err := r.insist(ctx, "host", a[1], d.name); err != nil {
			return err
		}
	}
	for _, v := range r.byAge() {
		if a[1] == "detach" && v.HolderHost == d.name && v.DeletedUnixNs == 0 {
			if _, err := r.insist(ctx, "volume", "detach", v.Name, "--force"); err != nil {
				return err
			}
		}
	}
	if err := r.removeHost(ctx, d); err != nil {
		return err
	}
	if _, err := r.joinHost(ctx, len(d.disks)); err != nil {
		return err
	}
	if err := r.resume(ctx); err != nil {
		return err
	}
	return r.verifyAll(ctx, "")
}

// replaceDisk retires a host's first disk, takes it out once it is empty, and adds a new one.
func replaceDisk(ctx context.Context, r *round, a []string) error {
	d, err := r.subject(ctx, a[0])
	if err != nil || len(r.hosts) < 4 && len(d.disks) < 2 {
		return cmp.Or(err, errSkipped)
	}
	if err := inOrder(ctx, r.returnToService, r.undeleteAll); err != nil {
		return err
	}
	path := d.disks[0]
	id, err := r.emptyStore(ctx, d, path)
	if err != nil {
		return err
	}
	r.machinesChanged()
	stop(syscall.SIGTERM, d)
	if d.disks = append(d.disks[1:], path); a[1] == "new-path" {
		d.disks[len(d.disks)-1] = r.newDisk(d)
	}
	if err := errors.Join(os.Remove(path), r.start(d)); err != nil {
		return err
	}
	err = r.eventually(ctx, func() error {
		if _, err := os.Stat(d.disks[len(d.disks)-1]); err == nil {
			return nil
		}
		_, err := r.must(ctx, "store", "format", d.disks[len(d.disks)-1], "--host", d.name)
		return err
	})
	if err == nil {
		_, err = r.insist(ctx, "store", "rm", id)
	}
	if err != nil {
		return err
	}
	return r.resume(ctx)
}

// emptyStore retires the store at a path, waits until it has no replicas, and returns its id.
func (r *round) emptyStore(ctx context.Context, d *daemon, path string) (id string, err error) {
	var store struct {
		Path       string
		CopiesLeft int
	}
	show := func() error { return r.decode(ctx, &store, "store", "show", id) }
	for _, s := range r.hostState(d.name).GetStores() {
		if id = storeID(s.Store); store.Path != path {
			err = errors.Join(err, show())
		}
		if store.Path == path {
			break
		}
	}
	if err != nil || store.Path != path {
		return "", cmp.Or(err, violated(identity, "no store of %s is shown with the path %s", d.name, path))
	}
	if _, err := r.insist(ctx, "store", "retire", id); err != nil {
		return "", err
	}
	return id, r.eventually(ctx, func() error {
		if err := show(); err != nil || store.CopiesLeft == 0 {
			return final(err)
		}
		return violated(progress, "retired store %s keeps %d replicas", id[:8], store.CopiesLeft)
	})
}

func growDisk(ctx context.Context, r *round, a []string) error {
	d, err := r.subject(ctx, a[0])
	if err != nil {
		return err
	}
	st, err := os.Stat(d.disks[0])
	if err != nil {
		return err
	}
	r.image = nil
	stop(syscall.SIGTERM, d)
	if _, err := r.must(ctx, "store", "grow", d.disks[0], "--size", fmt.Sprintf("%dM", st.Size()>>20+256)); err != nil {
		return err
	}
	if err := r.start(d); err != nil {
		return err
	}
	return r.resume(ctx)
}
