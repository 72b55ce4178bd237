// This file replaces a store's disk. The command creates the new store and retires the old one, which
// needs an administrator. A task then waits for the replicas to move, verifies the new store, and
// removes the old one.

package clusterops

import (
	"bytes"
	"context"
	"encoding/hex"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/internal/linux"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	replaceKind  = "store-replace"
	replacePace  = 256 << 20       // bytes per second at which the new store is verified
	replacePoll  = 5 * time.Second // at most, between looks at the volumes
	replaceStall = 3 * time.Minute // without a move, after which the task waits and gives the reason
)

// Replacement is the result of Replace.
type Replacement struct {
	_ struct{} `doc:"the store that has replaced another"`

	StoreDisk           // the new store
	Old       StoreDisk `json:"replaced" doc:"the old store"`
}

// replaceArguments are the IDs of the two stores.
type replaceArguments struct{ Old, New string }

// ReplaceStore describes the replacement of a disk.
type ReplaceStore struct {
	request.Acts

	Old  string `json:"-" path:"name" doc:"name"`
	Host string `json:"host,omitempty" flag:"host" doc:"host that has the disk, if it is not this machine"`
	NewDisk
}

// Replace creates a store on a new disk of the same host, moves the replicas of the old store
// to it, and removes that store. Repeating it continues an interrupted replacement.
func (s StoreService) Replace(ctx context.Context, d ReplaceStore) (*Replacement, error) {
	found, err := s.locate(ctx, d.Old, d.Host)
	if status.Of(err) == status.NotFound {
		return s.replacedAlready(ctx, d.Old, d, err)
	}
	if err != nil {
		return nil, err
	}
	st, req := found.Store, d.request()
	if req.LeastBytes, err = s.checkReplaceable(ctx, st); err != nil {
		return nil, err
	}
	req.Replaces, req.Check = st.Id, true
	next, err := metaclient.OnHost(ctx, s.Meta, st.Host, pb.HostControlClient.AddStore, req)
	if err != nil {
		return nil, err
	}
	if err := s.checkSuccessor(ctx, st, next.Store); err != nil {
		return nil, err
	}
	s.Say("old disk: %s (store %x on host %s)", health.DiskOf(found).Label(), st.Id[:4], st.Host)
	s.Say("new disk: %s", health.ViewDisk(next.Disk).Label())
	req.Check = false
	if next, err = metaclient.OnHost(ctx, s.Meta, st.Host, pb.HostControlClient.AddStore, req); err != nil {
		return nil, err
	}
	s.warnOfDisk(next)
	if err := s.awaitUp(ctx, next.Store); err != nil {
		return nil, err
	}
	if err := s.Do(ctx, &pb.Command{Op: &pb.Command_RetireStore{RetireStore: &pb.RetireStore{Store: st.Id, Retired: true, Successor: next.Store}}}); err != nil {
		return nil, err
	}
	done := &Replacement{}
	return done, admin.Tasks(s.Session).Run(ctx, admin.TaskSpec{Kind: replaceKind, Join: true, Summary: fmt.Sprintf("replace store %x on host %s", st.Id[:4], st.Host),
		Arguments: replaceArguments{hex.EncodeToString(st.Id), hex.EncodeToString(next.Store)}, Scope: &pb.TaskScope{Stores: [][]byte{st.Id, next.Store}}}, done)
}

// replacedAlready answers a command that is repeated after its task has finished. It returns unknown
// unless a task has replaced old with the store that is on d now.
func (s StoreService) replacedAlready(ctx context.Context, old string, d ReplaceStore, unknown error) (*Replacement, error) {
	tasks, err := admin.Tasks(s.Session).List(ctx)
	if err != nil {
		return nil, unknown
	}
	hosts, err := s.Meta.Hosts(ctx)
	if err != nil {
		return nil, err
	}
	on := namedOrLocal(ctx, d.Host, hosts)
	for _, t := range slices.Backward(tasks) {
		if t.Kind != replaceKind || t.State != pb.TaskState_TASK_STATE_DONE {
			continue
		}
		var r Replacement
		if t, err = admin.Tasks(s.Session).Get(ctx, t.Id); err != nil || admin.ResultOf(t, &r) != nil {
			continue
		}
		here := slices.Contains(on, r.Host)
		byID := old != "" && strings.HasPrefix(r.Old.ID, strings.ToLower(old)) && (d.Host == "" || here)
		if !byID && !(here && filepath.Clean(old) == filepath.Clean(r.Old.Path)) {
			continue
		}
		now, err := metaclient.OnHost(ctx, s.Meta, r.Host, pb.HostControlClient.AddStore, &pb.AddStoreRequest{Path: d.Path, Check: true}) // the host knows its aliases
		if err != nil || hex.EncodeToString(now.Store) != r.ID {
			return nil, fmt.Errorf("task %d has replaced store %s with %s; %w", t.Id, r.Old.ID[:8], r.Path, unknown)
		}
		if _, err := s.FindStore(ctx, r.Old.ID); status.Of(err) != status.NotFound { // it may be back under another path
			break
		}
		s.Say("task %d has already done this: %s", t.Id, s.removedText(ctx, r.Old))
		if s.TaskOptions.Detach {
			return nil, &admin.Detached{Task: t}
		}
		return &r, nil
	}
	return nil, unknown
}

// checkReplaceable refuses a replacement that could not proceed, and returns how many bytes must move.
func (s StoreService) checkReplaceable(ctx context.Context, st *pb.Store) (uint64, error) {
	rep, err := s.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Hosts{Hosts: true}, WithPlaced: true})
	if err != nil {
		return 0, err
	}
	var estimate uint64
	for _, h := range rep.Hosts {
		if h.Host.Name == st.Host && state.TakesNothing(h.Host) {
			return 0, status.Errorf(status.Conflict, "host %s is drained or in maintenance, so a new disk would receive no replicas: run `cairn host resume %[1]s` first", st.Host)
		}
		for _, x := range h.Stores {
			if bytes.Equal(x.Store.Id, st.Id) {
				estimate = min(x.PlacedBytes, st.CapacityBytes/4*3) // chunks may be mostly holes, and a disk of the same size must pass
			}
		}
	}
	if now, err := s.Query(ctx, st); err == nil {
		return now.Usage.GetLiveBytes(), nil
	}
	return estimate, nil
}

// checkSuccessor refuses a second new disk while the first one works.
func (s StoreService) checkSuccessor(ctx context.Context, st *pb.Store, next []byte) error {
	if len(st.Successor) == 0 || bytes.Equal(st.Successor, next) {
		return nil
	}
	first, err := s.FindStore(ctx, hex.EncodeToString(st.Successor))
	if status.Of(err) == status.NotFound {
		return nil
	}
	if err != nil || !first.Up || first.Store.Retired {
		return err
	}
	return status.Errorf(status.Conflict, "store %x is already being replaced by %s: repeat the command with that path, or end that replacement with `cairn store resume %[1]x`", st.Id[:4], health.DiskOf(first).Path)
}

// awaitUp waits for a new store's first heartbeat, before which replicas would move elsewhere.
func (s StoreService) awaitUp(ctx context.Context, id []byte) error {
	for began := time.Now(); time.Since(began) < admin.ShortWait; linux.Sleep(ctx, storePoll) {
		if st, err := s.FindStore(ctx, hex.EncodeToString(id)); err != nil || st.Up {
			return err
		}
	}
	return status.Errorf(status.Unavailable, "the new store %x has not come up, so no replica moves yet: check `cairn status`, and repeat the command", id[:4])
}

func init() { admin.TaskKinds[replaceKind] = runStoreReplace }

// runStoreReplace is the task. Its cursor is its result, because the old disk's description goes with
// the store.
func runStoreReplace(ctx context.Context, run *admin.TaskRun) (any, error) {
	var r Replacement
	if err := run.Cursor(&r); err != nil {
		return nil, err
	}
	s := Stores(run.Session)
	for _, step := range []struct {
		name, next string
		do         func(context.Context, *admin.TaskRun) error
	}{{"", "move", r.describe}, {"move", "verify", r.awaitMoves}, {"verify", "remove", r.verify}} {
		if run.Step() != step.name {
			continue
		}
		if err := step.do(ctx, run); err != nil {
			return nil, err
		}
		if err := run.Commit(ctx, step.next, r); err != nil {
			return nil, err
		}
	}
	old, err := r.remaining(ctx, s)
	if old != nil {
		if _, err = metaclient.OnHost(ctx, s.Meta, old.Store.Host, pb.HostControlClient.ReleaseStore, &pb.StoreRef{Store: old.Store.Id}); err == nil {
			err = s.forget(ctx, old.Store.Id)
		}
		err = admin.Postpone(err)
	}
	if err != nil {
		return nil, err
	}
	run.Say("%s", s.removedText(ctx, r.Old))
	return r, nil
}

func (r *Replacement) describe(ctx context.Context, run *admin.TaskRun) error {
	var args replaceArguments
	if err := run.Arguments(&args); err != nil {
		return err
	}
	for id, into := range map[string]*StoreDisk{args.Old: &r.Old, args.New: &r.StoreDisk} {
		d, err := Stores(run.Session).Show(ctx, id)
		if err != nil {
			return err
		}
		*into = StoreDisk{ID: id, Host: d.Host, Disk: d.Disk}
	}
	return nil
}

// remaining returns the old store, or nil if it has been removed. It fails if the replacement has
// been called off.
func (r *Replacement) remaining(ctx context.Context, s StoreService) (*pb.StoreState, error) {
	old, err := s.FindStore(ctx, r.Old.ID)
	switch {
	case status.Of(err) == status.NotFound:
		return nil, nil
	case err != nil:
		return nil, err
	case !old.Store.Retired, s.TaskRun != nil && hex.EncodeToString(old.Store.Successor) != r.ID:
		return nil, status.Errorf(status.Conflict, "store %s was returned to service or given another replacement: do not remove its disk", r.Old.ID[:8])
	}
	return old, nil
}

// awaitMoves waits until no volume has a replica on the old store. The gateways move them.
func (r *Replacement) awaitMoves(ctx context.Context, run *admin.TaskRun) error {
	s := Stores(run.Session)
	var bar admin.Progress
	var shown, revisions uint64
	for moved, pause := time.Now(), storePoll; ; pause = min(pause+pause/8, replacePoll) {
		old, err := r.remaining(ctx, s)
		if old == nil {
			return err
		}
		u, err := s.users(ctx, old.Store.Id)
		if err != nil {
			return err
		}
		next, err := s.FindStore(ctx, r.ID)
		if err != nil {
			return err
		}
		arrived := next.Usage.GetLiveBytes()
		if bar == nil {
			bar = run.Progress("moving replicas", int64(arrived+old.Usage.GetLiveBytes()))
			defer bar.Finish(admin.ErrNoSummary)
		}
		if arrived > shown {
			bar.Add(int64(arrived - shown))
			shown = arrived
		}
		if u.revisions != revisions {
			revisions, moved = u.revisions, time.Now()
			run.Heartbeat()
		}
		if len(u.live)+len(u.deleted) == 0 || time.Since(moved) > replaceStall {
			return admin.Postpone(u.held(old.Store))
		}
		if err := linux.Sleep(ctx, pause); err != nil {
			return err
		}
	}
}

// verify reads everything on the new store.
func (r *Replacement) verify(ctx context.Context, run *admin.TaskRun) error {
	s := Stores(run.Session)
	if _, err := s.Find(ctx, r.ID); err != nil {
		return err
	}
	d, err := s.Scrub(ctx, ScrubStore{Name: r.ID, Pace: replacePace, Wait: true})
	switch {
	case status.Of(err) == status.NotFound: // its host has not opened it again yet
		return admin.Postpone(err)
	case err != nil:
		return err
	case d.Scrub.AgeS < 0 || d.Scrub.Running:
		return status.Errorf(status.Unavailable, "the verification of store %s was interrupted", r.ID[:8])
	case d.Scrub.BadBlocks > 0:
		return status.Errorf(status.Corrupt, "the new disk (%s) has returned %s: check it, and repeat the command or replace it too", r.Label(), units.Count(d.Scrub.BadBlocks, "damaged block"))
	}
	return d.Verdict()
}
