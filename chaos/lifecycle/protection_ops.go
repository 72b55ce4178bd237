// This file defines the operations on registered repositories, tasks, policies and held snapshots.

package lifecycle

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/proto/pb"
)

// The names of a round's registered repository and of its policy.
const (
	registered = "offsite"
	policyName = "policy"
)

// protectionOperations use a registered repository, tasks, policies and the owners of snapshots.
func protectionOperations() []*operation {
	hasOwned := func(g *generator) string {
		return g.volume(func(id string, _ *volume) bool { return len(snapshotsOf(g.seen(id))) > len(userSnapshots(g.seen(id))) })
	}
	return []*operation{
		{name: "task-backup", args: []argument{argVolume, argName, "changes|full"}, commands: []string{"backup create", "repo add", "repo set", "task wait", "task resume"},
			weight: 7, calls: 9, plan: planTaskBackup,
			draw: func(g *generator) []string {
				return all(g.volume(nil), g.name("b"), g.oneOf("changes", "changes", "changes", "full"))
			}},
		{name: "task-cancel", args: []argument{argName}, commands: []string{"task cancel"}, weight: 2, after: "task-backup", plan: planCancel, draw: anyVolume},
		{name: "sweep", commands: []string{"repo sweep"}, weight: 2, calls: 5, after: "task-backup", plan: planSweep, draw: func(*generator) []string { return all() }},
		{name: "unregister", commands: []string{"protect rm", "repo rm"}, weight: 1, after: "task-backup", plan: planUnregister, draw: func(*generator) []string { return all() }},
		{name: "protect", args: []argument{argVolume, argName, "drill|no-drill|verify|force-rm"}, weight: 5, calls: 5, plan: planProtect,
			commands: []string{"protect set", "protect pause", "protect resume", "protect run", "protect drill"},
			draw: func(g *generator) []string {
				return all(g.volume(nil), g.name("b"), g.oneOf("drill", "drill", "no-drill", "verify", "force-rm"))
			}},
		{name: "held-snapshot-rm", args: []argument{argName, argName}, commands: []string{"snapshot hold", "snapshot release"}, weight: 2, after: "snapshot", plan: planHeldRemoval,
			draw: func(g *generator) []string { return all(g.snapshot()) }},
		{name: "drop-and-flatten", args: []argument{argName}, weight: 2, calls: 9, after: "clone", plan: droppingSnapshots(planFlatten),
			draw: func(g *generator) []string { return all(hasOwned(g)) }},
		{name: "drop-and-shrink", args: []argument{argName, "64M"}, weight: 2, calls: 9, after: "task-backup", plan: droppingSnapshots(planShrink),
			draw: func(g *generator) []string { return all(hasOwned(g), "64M") }},
		{name: "repo-upgrade", commands: []string{"repo upgrade"}, weight: 1, after: "backup", plan: planRepositoryUpgrade, draw: func(*generator) []string { return all() }},
		{name: "task-import", args: []argument{argNew, argSize, argCopies, argKey, argNumber}, weight: 3, calls: 7, plan: planTaskImport, draw: drawImport},
	}
}

func (r *round) registeredDir() string { return filepath.Join(r.dir, "registered") }

// secretFile holds the passphrase of the registered repository at first, and then its recovery phrase.
func (r *round) secretFile() string { return filepath.Join(r.dir, "secret") }

// register makes sure that the cluster has the repository, with all current hosts.
func (r *round) register(ctx context.Context) error {
	var hosts []string
	for _, d := range r.hosts {
		hosts = append(hosts, d.name)
	}
	if slices.Equal(hosts, r.repositoryHosts) {
		return nil
	}
	if r.impaired() {
		return errSkipped
	}
	args := []string{"repo", "add", registered, r.registeredDir(), "--hosts", "all", "--passphrase-file", r.secretFile()}
	if _, err := os.Stat(r.secretFile()); err != nil {
		if err := os.WriteFile(r.secretFile(), []byte("correct horse battery staple"), 0o600); err != nil {
			return err
		}
	} else if _, err := r.must(ctx, "repo", "show", registered); err == nil {
		args = []string{"repo", "set", registered, "--hosts", "all"}
	}
	phrase, err := r.insist(ctx, args...)
	if r.repositoryHosts = hosts; err != nil || phrase == "" {
		return err
	}
	return os.WriteFile(r.secretFile(), []byte(phrase), 0o600)
}

// canRunTasks reports whether the manual promises that a task which reads these volumes completes.
func (r *round) canRunTasks(ids ...string) bool {
	return !r.impaired() && len(r.inService()) > 0 && !slices.ContainsFunc(ids, func(id string) bool { return r.usable(id) == nil })
}

// awaitTasks waits until no task is left. While the cluster has a fault, tasks may wait for its end, and
// are cancelled instead.
func (r *round) awaitTasks(ctx context.Context) error {
	return r.eventually(ctx, func() error {
		reply, err := r.query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Tasks{Tasks: &pb.TaskQuery{}}})
		for _, t := range reply.GetTasks() {
			if t.EndedUnixNs != 0 {
				continue
			}
			args := []string{"task", "wait", fmt.Sprint(t.Id), "--timeout", "5s"}
			if r.impaired() || len(r.inService()) == 0 {
				args = []string{"task", "cancel", fmt.Sprint(t.Id)}
			}
			res, err := r.cairn(ctx, nil, args...) // the task may fail; the model checks what it has left
			return errors.Join(final(err), violated(progress, "task %d (%s) does not end: %s %s; %v", t.Id, t.Summary, t.State, t.Reason, res))
		}
		return final(err)
	})
}

func planTaskBackup(r *round, a []string) *command {
	c := planBackup(r, a)
	if c == nil || !r.canRunTasks(a[0]) {
		return nil
	}
	c.args[slices.Index(c.args, r.repository())], c.setup = registered, r.register
	c.effect = func(m *model) {
		m.backups[a[1]] = backup{image: m.volumes[a[0]].copy(), of: *m.volumes[a[0]], registered: true}
	}
	c.aborted = []effect{nil} // the backup may complete, but its name is not known
	return c
}

// planTaskImport imports an image from a web server.
func planTaskImport(r *round, a []string) *command {
	c := planImport(r, a)
	if c == nil || !r.canRunTasks() {
		return nil
	}
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) { http.ServeFile(w, q, c.scratch) })}
	c.setup = func(context.Context) error {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			return err
		}
		go func() { _ = server.Serve(l) }() // if it fails, so does the import
		c.args[slices.Index(c.args, c.scratch)] = fmt.Sprintf("http://%s/image.raw", l.Addr())
		return c.first()
	}
	c.cleanup = func(context.Context) error { return server.Close() }
	return c
}

// planRepositoryUpgrade upgrades the unregistered repository, which has the newest format and must stay as
// it is.
func planRepositoryUpgrade(r *round, _ []string) *command {
	_, err := os.Stat(r.repository())
	return when(err == nil, &command{args: []string{"repo", "upgrade", r.repository()}, volumes: []string{},
		then: func(ctx context.Context, _ string) error { return r.verifyBackups(ctx) }})
}

// planCancel cancels a backup at whatever step it has reached.
func planCancel(r *round, a []string) *command {
	if !r.canRunTasks(a[0]) {
		return nil
	}
	c := &command{args: []string{"task", "cancel", ""}, volumes: a[:1], busy: true}
	c.setup = func(ctx context.Context) (err error) {
		if err = r.register(ctx); err == nil {
			err = r.eventually(ctx, func() (err error) {
				if c.args[2], err = r.must(ctx, "backup", "create", r.usable(a[0]).name, registered, "--detach"); c.args[2] != "" {
					return nil // the task exists, even if it has no snapshot
				}
				return err
			})
		}
		return err
	}
	c.cleanup = r.awaitTasks
	return when(!r.seen(a[0]).Parting, c)
}

func planSweep(r *round, _ []string) *command {
	return when(r.canRunTasks(), &command{args: []string{"repo", "sweep", registered}, volumes: []string{}, promised: !r.repositoryDamaged, setup: r.register,
		then: func(ctx context.Context, _ string) error { return inOrder(ctx, r.sweepWithoutIndexes, r.verifyBackups) }})
}

// planUnregister removes the repository's registration. Its next use adds it again.
func planUnregister(r *round, _ []string) *command {
	return when(r.canRunTasks(), &command{args: []string{"repo", "rm", registered, "--forget-key"}, volumes: []string{}, promised: true,
		setup: func(ctx context.Context) error {
			err := r.register(ctx)
			r.repositoryHosts = nil
			_, removal := r.cairn(ctx, nil, "protect", "rm", policyName) // there may be none
			return errors.Join(err, removal, r.awaitTasks(ctx))
		}})
}

// planProtect has the policy select one volume, and runs it. Its schedule is on only for a moment, so
// that no run meets a later step.
func planProtect(r *round, a []string) *command {
	c := planTaskBackup(r, []string{a[0], a[1], "changes"})
	if c == nil || r.seen(a[0]).Parting {
		return nil
	}
	name, verify := r.usable(a[0]).name, c.then
	c.args, c.cleanup = []string{"protect", "run", policyName}, r.awaitRuns
	c.setup = func(ctx context.Context) error {
		maps.DeleteFunc(r.model.backups, func(_ string, b backup) bool { return strings.Contains(b.name, "@"+policyName+"-") }) // they may expire
		err := r.register(ctx)
		for _, args := range [][]string{
			{"set", policyName, "--volume", name, "--every", "1d", "--keep", "last=2", "--to", registered, "--keep-backups", "last=2"},
			{"resume", policyName}, {"pause", policyName},
		} {
			if err == nil {
				_, err = r.insist(ctx, append([]string{"protect"}, args...)...)
			}
		}
		return errors.Join(err, r.awaitTasks(ctx))
	}
	c.then = func(ctx context.Context, _ string) error {
		newest, err := r.newestOfPolicy(ctx, name)
		if err == nil {
			err = verify(ctx, newest)
		}
		switch {
		case err != nil:
		case a[2] == "drill":
			err = r.drill(ctx)
		case a[2] == "verify" && r.sick == nil:
			err = r.scheduleVerification(ctx)
		case a[2] == "force-rm" && r.sick == nil:
			err = r.removeRecoveryPoints(ctx, name, newest)
		}
		return err
	}
	return c
}

// awaitRuns waits for the runs that an interrupted command has requested.
func (r *round) awaitRuns(ctx context.Context) error {
	err := r.eventually(ctx, func() error {
		reply, err := r.query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Policies{Policies: &pb.PolicyQuery{}}})
		for _, p := range reply.GetProtections() {
			if p.Selected && p.Record.GetRun().GetRequested() {
				return violated(progress, "the requested run of policy %s for %s does not start", policyName, p.Name)
			}
		}
		return final(err)
	})
	return errors.Join(err, r.awaitTasks(ctx))
}

// newestOfPolicy returns the name of the policy's newest backup of a volume.
func (r *round) newestOfPolicy(ctx context.Context, volume string) (name string, err error) {
	out, err := r.must(ctx, "backup", "ls", r.registeredDir(), volume, "--passphrase-file", r.secretFile(), "-o", "json")
	if err != nil {
		return "", err
	}
	var listed []struct {
		ID       string
		Complete bool
	}
	if err := json.Unmarshal([]byte(out), &listed); err != nil {
		return "", fmt.Errorf("`backup ls -o json`: %w", err)
	}
	for _, b := range slices.Backward(listed) {
		if b.Complete && strings.HasPrefix(b.ID, policyName+"-") {
			return volume + "@" + b.ID, nil
		}
	}
	return "", violated(data, "policy %s ran with status 0, and %s has no backup of it", policyName, volume)
}

// drill requires that a drill passes, and that it leaves no volume.
func (r *round) drill(ctx context.Context) error {
	run := r.must
	if r.sick != nil {
		run = r.insist
	}
	if _, err := run(ctx, "protect", "drill", policyName); err != nil {
		return err
	}
	return r.conclude(ctx, &command{}, "a drill", []effect{nil})
}

// planHeldRemoval tries to delete a snapshot while it has a hold.
func planHeldRemoval(r *round, a []string) *command {
	c := planSnapshotRemoval(r, []string{a[0], a[1], "background"})
	if c == nil {
		return nil
	}
	change := func(verb string) func(context.Context) error {
		return func(ctx context.Context) error {
			_, err := r.insist(ctx, "snapshot", verb, r.model.volumes[a[0]].name+"@"+a[1])
			return err
		}
	}
	c.promised, c.refused, c.aborted, c.setup, c.cleanup = false, true, []effect{nil}, change("hold"), change("release")
	return c
}

// droppingSnapshots adds --drop-snapshots to a command, so that only users' snapshots and clones stop it.
func droppingSnapshots(plan func(*round, []string) *command) func(*round, []string) *command {
	return func(r *round, a []string) *command {
		c, seen := plan(r, a), r.seen(a[0])
		if c == nil || len(userSnapshots(seen)) > 0 {
			return nil
		}
		c.args, c.refused = append(c.args, "--drop-snapshots"), false
		c.promised = !r.hasClones(seen, "") && (c.effect != nil || seen.Origin != nil && seen.ShrunkFrom == 0 && r.roomFor(int(seen.Replicas)))
		return c
	}
}

// afterMetadataRestore ends the pause of tasks, and removes the VMs, whose snapshots the model cannot
// predict.
func (r *round) afterMetadataRestore(ctx context.Context) error {
	r.repositoryHosts = nil
	if _, err := r.insist(ctx, "task", "resume"); err != nil {
		return err
	}
	return r.removeVMs(ctx, "")
}
