// This file implements `cairn volume trust`, which reconciles restored metadata with the stores and
// reopens the volumes.

package volumeops

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/chunk/survey"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/internal/linux"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	// daemonStartTimeout is how long a host or a metadata node may take to start. All of them
	// restart after a restore.
	daemonStartTimeout = 10 * time.Second
	// surveyTimeout is the timeout of one call to a host that has started.
	surveyTimeout = time.Minute
	// chunksAtOnce keeps a survey within the size limit of a metadata command.
	chunksAtOnce = 4096
)

// Truster opens volumes after a metadata restore, or accepts the data loss of a recovery. It waits
// only once for each unreachable store.
type Truster struct {
	Session *admin.Session
	Force   bool              // accept the loss of data that cannot be reached or placed
	Parents map[uint32]uint32 // parents of the layers of the volume passed to Trust, where its stores do not record them

	silent   sync.Map // set of unreachable stores, by ids.StoreID
	keysSeen bool     // no host that responds has a later list of keys than the metadata
}

// Trust opens a volume in the state that its stores have. For a clone, it opens the parents first.
func (t *Truster) Trust(ctx context.Context, v *pb.Volume) error {
	if v.RestoredUnixNs == 0 {
		return t.commit(ctx, &pb.TrustVolume{Volume: v.Name})
	}
	return t.open(ctx, v.Id, t.Parents, false)
}

// TrustHeader makes hosts believe the encryption header that a volume's stores have.
func (t *Truster) TrustHeader(ctx context.Context, v *pb.Volume) error {
	if v.RestoredUnixNs > 0 || v.Recovered != nil {
		return status.Errorf(status.Conflict, "volume %s was restored or recovered: run `cairn volume trust %[1]s` without --header first", v.Name)
	}
	return t.commit(ctx, &pb.TrustVolume{Volume: v.Name, AcceptHeader: true})
}

func (t *Truster) commit(ctx context.Context, op *pb.TrustVolume) error {
	ctx, cancel := context.WithTimeout(ctx, surveyTimeout)
	defer cancel()
	return t.Session.Do(ctx, &pb.Command{Op: &pb.Command_TrustVolume{TrustVolume: op}})
}

// commitFound sends a survey, with a large chunk map in parts. The volume opens with the last.
func (t *Truster) commitFound(ctx context.Context, v *pb.Volume, f *pb.FoundVolume, forced bool) error {
	f = proto.CloneOf(f)
	for ; len(f.Chunks) > 2*chunksAtOnce; f.Chunks = f.Chunks[chunksAtOnce:] {
		part := &pb.FoundVolume{Revision: f.Revision, Chunks: f.Chunks[:chunksAtOnce], InSync: f.InSync, Record: f.Record, More: true}
		if err := t.commit(ctx, &pb.TrustVolume{Volume: ByID(v.Id), Found: part}); err != nil {
			return err
		}
	}
	return t.commit(ctx, &pb.TrustVolume{Volume: ByID(v.Id), Found: f, AcceptLoss: forced})
}

func (t *Truster) query(ctx context.Context, q *pb.QueryRequest) (*pb.QueryReply, error) {
	ctx, cancel := context.WithTimeout(ctx, surveyTimeout)
	defer cancel()
	return t.Session.Meta.Query(ctx, q)
}

func (t *Truster) read(ctx context.Context, id uint64, chunks bool) (*pb.Volume, []*pb.Chunk, error) {
	rep, err := t.query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Volume{Volume: fmt.Sprintf("id:%d", id)}, WithChunks: chunks})
	if err != nil {
		return nil, nil, err
	}
	if len(rep.Volumes) != 1 {
		return nil, nil, status.Errorf(status.NotFound, "there is no volume with id %d", id)
	}
	return rep.Volumes[0], rep.Chunks, nil
}

// open surveys a closed volume and commits the result. It retries if a store has registered in the
// meantime. A deleted volume stays closed, unless it is opened
// as a clone's parent.
func (t *Truster) open(ctx context.Context, id uint64, parents map[uint32]uint32, asParent bool) error {
	for {
		v, chunks, err := t.read(ctx, id, true)
		if err != nil || v.RestoredUnixNs == 0 || v.DeletedUnixNs > 0 && !asParent {
			return err
		}
		in := surveyInput(v, chunks)
		in.Parents = parents
		hosts, err := t.askStores(ctx, &in)
		if err != nil {
			return err
		}
		if err := t.checkKeyList(ctx, v, hosts); err != nil {
			return err
		}
		if adopted, err := t.adopt(ctx, v, in.Records); err != nil {
			return err
		} else if adopted != nil {
			if id, err = t.idAfterAdoption(ctx, v, adopted); err != nil {
				return err
			}
			continue
		}
		res, forced, err := t.survey(ctx, in, hosts)
		if err == nil {
			err = t.checkShrink(in, res)
		}
		if err != nil {
			return err
		}
		if err = t.commitFound(ctx, v, res.Found, forced); status.Of(err) == status.Unsupported {
			err = errNeedsVersion(v, state.RevertFormat)
		}
		if status.Of(err) == status.Conflict {
			if linux.Sleep(ctx, RetryDelay) == nil {
				continue
			}
		}
		if err == nil {
			t.report(in, res)
		}
		if err == nil && forced {
			t.reportLoss(ctx, v)
		}
		return err
	}
}

func surveyInput(v *pb.Volume, chunks []*pb.Chunk) survey.Input {
	return survey.Input{Volume: v, Chunks: chunks, BackupEpoch: state.BackupEpoch(v), BackupRevision: state.BackupRevision(v),
		KnownUnfinished: v.Owner != "" || v.Tags[state.UnfinishedTag] != ""}
}

// idAfterAdoption returns the ID of v, which changes if it had taken that of an earlier volume.
func (t *Truster) idAfterAdoption(ctx context.Context, v, adopted *pb.Volume) (uint64, error) {
	if state.SameVolume(v, adopted) {
		return v.Id, nil
	}
	ctx, cancel := context.WithTimeout(ctx, surveyTimeout)
	defer cancel()
	moved, err := t.Session.Meta.Volume(ctx, v.Name)
	return moved.GetId(), err
}

func errNeedsVersion(v *pb.Volume, version int) error {
	return status.Errorf(status.Unsupported, "volume %s stays closed: it has changed since the backup, and recording that needs state version %d: "+
		"upgrade and start every metadata node, then run `cairn upgrade finish`", v.Name, version)
}

// checkKeyList refuses to open a volume while credentials that were revoked may be valid again. A host may add no keys,
// so only an administrator can give its list to the metadata nodes.
func (t *Truster) checkKeyList(ctx context.Context, v *pb.Volume, hosts []*pb.HostState) error {
	if t.keysSeen || t.Force {
		return nil
	}
	newest, on := uint64(0), ""
	for _, h := range hosts {
		if len(h.Stores) > 0 && !slices.ContainsFunc(h.Stores, t.responds) || len(h.Stores) == 0 && !h.Up {
			continue
		}
		rep, err := callWhileStarting(ctx, t.Session, h.Host, pb.HostControlClient.HostStatus, &pb.HostStatusRequest{})
		if err != nil {
			return fmt.Errorf("volume %s stays closed: cannot compare the lists of keys: %w", v.Name, err)
		}
		if rep.Trust > newest {
			newest, on = rep.Trust, h.Host.Name
		}
	}
	rep, err := t.query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Hosts{Hosts: true}, Trust: 1}) // last, because a list only advances
	if t.keysSeen = err == nil && rep.Trust.GetNumber() >= newest; t.keysSeen || err != nil {
		return err
	}
	return status.Errorf(status.Held, "volume %s stays closed: host %s has a later list of keys than the metadata, so revoked credentials may be valid again; "+
		"stop the metadata nodes, and copy trust.json from that host's identity directory to theirs, or use --force to keep the older list", v.Name, on)
}

func (t *Truster) responds(s *pb.StoreState) bool {
	_, silent := t.silent.Load(ids.StoreID(s.Store.Id))
	return !silent
}

// shrinkInDoubt reports whether a pending shrink may have been undone, which only a record would show.
func shrinkInDoubt(in survey.Input, res *survey.Result) bool {
	return len(in.Records) == 0 && in.Volume.ShrunkFrom > 0 && res.Found.SizeBytes <= in.Volume.SizeBytes
}

func (t *Truster) checkShrink(in survey.Input, res *survey.Result) error {
	v := in.Volume
	if t.Force || len(v.Members) == 0 || !shrinkInDoubt(in, res) {
		return nil
	}
	return status.Errorf(status.Held, "volume %s stays closed: a pending shrink would delete its data beyond %s, and no store has a record that shows whether it was undone; "+
		"use --force, and then `cairn volume undo-shrink %[1]s` if it was", v.Name, ids.FormatSize(v.SizeBytes))
}

// report prints how a volume that was opened differs from the backup.
func (t *Truster) report(in survey.Input, res *survey.Result) {
	v := in.Volume
	for _, note := range res.Notes {
		t.Session.Say("volume %s: %s", v.Name, note)
	}
	if shrinkInDoubt(in, res) {
		t.Session.Say("warning: volume %s has a pending shrink from %s, which will delete the data beyond %s: if it was undone after the backup, run `cairn volume undo-shrink %s` now",
			v.Name, ids.FormatSize(v.ShrunkFrom), ids.FormatSize(v.SizeBytes), v.Name)
	}
}

// reportLoss names what --force may have changed besides the volume itself.
func (t *Truster) reportLoss(ctx context.Context, v *pb.Volume) {
	ctx, cancel := context.WithTimeout(ctx, surveyTimeout)
	defer cancel()
	snapshots, clones, err := Volumes(t.Session).dependents(ctx, ByID(v.Id))
	if err != nil {
		t.Session.Say("warning: volume %s may have lost data, and its snapshots and clones cannot be listed: %v", v.Name, err)
	} else if all := slices.Concat(snapshots, clones); len(all) > 0 {
		t.Session.Say("warning: volume %s may have lost data, and so may its snapshots and clones: %s", v.Name, strings.Join(all, ", "))
	}
}

// askStores adds what all stores have of a volume to the input of its survey.
func (t *Truster) askStores(ctx context.Context, in *survey.Input) ([]*pb.HostState, error) {
	hosts, err := t.hosts(ctx)
	if err != nil {
		return nil, err
	}
	place := map[ids.StoreID]int{}
	for _, h := range hosts {
		for _, s := range h.Stores {
			if id, err := ids.StoreIDFromBytes(s.Store.Id); err == nil {
				place[id] = len(in.Stores)
				in.Stores = append(in.Stores, &survey.Store{ID: id, Host: h.Host.Name, Domain: state.Label(h.Host, in.Volume.Domain), Incarnation: s.Store.Incarnation})
			}
		}
	}
	records := make([][]byte, len(in.Stores))
	err = eachStore(hosts, func(h *pb.Host, id ids.StoreID) (err error) {
		records[place[id]], err = t.surveyStore(ctx, h, in.Stores[place[id]], in.Volume.Id)
		return err
	})
	if err == nil {
		in.Records, err = t.decodeRecords(ctx, in.Volume.Id, records)
	}
	return hosts, err
}

// survey completes the input with the volume's parent and its encryption header, and
// reconciles it. forced reports that this succeeded only by giving up data.
func (t *Truster) survey(ctx context.Context, in survey.Input, hosts []*pb.HostState) (res *survey.Result, forced bool, err error) {
	v := in.Volume
	if in.OriginGone, err = t.originGone(ctx, v); err != nil {
		return nil, false, err
	}
	if v.DeletedUnixNs == 0 { // hosts search by name
		if in.Header, err = Volumes(t.Session).findHeader(ctx, v, hosts, in.Stores); err != nil {
			return nil, false, err
		}
	}
	in.Blocks = &blockLister{ctx: ctx, session: t.Session, hosts: hosts, volume: v.Id, failed: map[ids.StoreID]error{}}
	if res, err = survey.Reconcile(in); err != nil && t.Force {
		in.Force = true
		res, err = survey.Reconcile(in)
	}
	return res, in.Force, err
}

// blockLister asks hosts for the blocks of one volume. It waits only once for a store that fails.
type blockLister struct {
	ctx     context.Context
	session *admin.Session
	hosts   []*pb.HostState
	volume  uint64
	failed  map[ids.StoreID]error
}

// Versions implements survey.BlockLister.
func (b *blockLister) Versions(st *survey.Store, chunk uint64, layer uint32) ([]uint64, error) {
	if err := b.failed[st.ID]; err != nil {
		return nil, err
	}
	h := b.hosts[slices.IndexFunc(b.hosts, func(h *pb.HostState) bool { return h.Host.Name == st.Host })].Host
	q := &pb.SurveyRequest{VolumeId: b.volume, Store: st.ID[:], BlocksOfChunk: chunk, BlocksOfLayer: layer}
	rep, err := callWhileStarting(b.ctx, b.session, h, pb.HostControlClient.SurveyVolume, q)
	b.failed[st.ID] = err
	return rep.GetBlocks().GetVersions(), err
}

func (t *Truster) hosts(ctx context.Context) ([]*pb.HostState, error) {
	ctx, cancel := context.WithTimeout(ctx, surveyTimeout)
	defer cancel()
	return t.Session.Meta.Hosts(ctx)
}

// originGone opens the parent of a clone, and reports whether the clone's snapshot no longer
// exists. The snapshot could only be deleted after the clone was flattened or removed.
func (t *Truster) originGone(ctx context.Context, v *pb.Volume) (bool, error) {
	if v.Origin == nil {
		return false, nil
	}
	switch err := t.open(ctx, v.Origin.VolumeId, nil, true); status.Of(err) {
	case status.OK:
	case status.NotFound:
		return true, nil
	default:
		return false, status.Errorf(status.Of(err), "clone %s stays closed until its parent is open: %w", v.Name, err)
	}
	origin, _, err := t.read(ctx, v.Origin.VolumeId, false)
	for _, l := range origin.GetLayers() {
		if l.Id == v.Origin.Layer && l.State == pb.LayerState_LAYER_STATE_SNAPSHOT {
			return false, nil
		}
	}
	return true, err
}

// surveyStore notes in st what the store holds of a volume, or that the store is unreachable. It returns
// the store's record of the volume.
func (t *Truster) surveyStore(ctx context.Context, h *pb.Host, st *survey.Store, volume uint64) (record []byte, err error) {
	q := &pb.SurveyRequest{VolumeId: volume, Store: st.ID[:], WithRecord: true}
	for {
		rep, err := t.ask(ctx, h, q)
		if st.Silent = rep == nil; st.Silent {
			st.Has = nil
			return nil, err
		}
		page := rep.Survey
		st.Removed = rep.Removed
		if st.Has == nil {
			st.Has, record = page, rep.Record
		} else {
			st.Has.Chunks = append(st.Has.Chunks, page.GetChunks()...)
		}
		if !page.GetMore() {
			return record, nil
		}
		q.AfterChunk, q.WithRecord = page.Chunks[len(page.Chunks)-1].Id, false
	}
}

// ask queries one store. It returns neither a reply nor an error if the store is unreachable.
func (t *Truster) ask(ctx context.Context, h *pb.Host, q *pb.SurveyRequest) (*pb.SurveyReply, error) {
	id := ids.StoreID(q.Store)
	if _, silent := t.silent.Load(id); silent {
		return nil, nil
	}
	rep, err := callWhileStarting(ctx, t.Session, h, pb.HostControlClient.SurveyVolume, q)
	switch k := status.Of(err); {
	case ctx.Err() != nil:
		return nil, ctx.Err()
	case err == nil:
		return rep, nil
	case k == status.Permission:
		return nil, err
	}
	t.Session.Say("cannot query store %s: %v", id.Short(), err)
	t.silent.Store(id, true)
	return nil, nil
}

// callWhileStarting calls a host, and retries while the host may still be starting.
func callWhileStarting[Q any, R comparable](ctx context.Context, s *admin.Session, h *pb.Host, call metaclient.HostCall[Q, R], q Q) (R, error) {
	ctx, cancel := context.WithTimeout(ctx, surveyTimeout)
	defer cancel()
	for began := linux.SinceBoot(); ; {
		rep, err := metaclient.CallHost(ctx, s.Meta, h, call, q)
		if status.Of(err) != status.Unavailable || linux.SinceBoot()-began >= daemonStartTimeout || linux.Sleep(ctx, RetryDelay) != nil {
			return rep, err
		}
	}
}
