// This file reads the stores' volume records for `cairn volume trust`. It recreates the volumes that the metadata
// lacks, and gives closed volumes their latest names and tenants.

package volumeops

import (
	"context"
	"errors"
	"maps"
	"math"
	"slices"
	"sync"

	"github.com/cairnstore/cairn/chunk/survey"
	"github.com/cairnstore/cairn/cmd/cairn/internal/rescue"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// heldVolume is a volume ID that some stores have.
type heldVolume struct {
	on      map[ids.StoreID]*pb.Host
	hasData bool
}

// eachStore calls f for all stores of some hosts at once.
func eachStore(hosts []*pb.HostState, f func(*pb.Host, ids.StoreID) error) error {
	var wg sync.WaitGroup
	var mu sync.Mutex // guards failed
	var failed error
	for _, h := range hosts {
		for _, s := range h.Stores {
			id, err := ids.StoreIDFromBytes(s.Store.Id)
			if err != nil {
				continue // the state has no such store
			}
			wg.Go(func() {
				if err := f(h.Host, id); err != nil {
					mu.Lock()
					defer mu.Unlock()
					failed = err
				}
			})
		}
	}
	wg.Wait()
	return failed
}

// listStores returns the volumes of the stores that respond.
func (t *Truster) listStores(ctx context.Context) (map[uint64]*heldVolume, error) {
	hosts, err := t.hosts(ctx)
	if err != nil {
		return nil, err
	}
	var mu sync.Mutex // guards held
	held := map[uint64]*heldVolume{}
	return held, eachStore(hosts, func(h *pb.Host, store ids.StoreID) error {
		rep, err := t.ask(ctx, h, &pb.SurveyRequest{Store: store[:], ListVolumes: true})
		mu.Lock()
		defer mu.Unlock()
		for id, bytes := range rep.GetVolumes() {
			if held[id] == nil {
				held[id] = &heldVolume{on: map[ids.StoreID]*pb.Host{}}
			}
			held[id].on[store], held[id].hasData = h, held[id].hasData || bytes > 0
		}
		return err
	})
}

// adoptAll applies the records of all volumes that are closed or missing, parents first. It goes on after the
// failure of one, and returns those of missing and deleted volumes. The others fail again when they are trusted.
func (t *Truster) adoptAll(ctx context.Context) (failures []error, err error) {
	held, err := t.listStores(ctx) // first, so that a volume that is created meanwhile is not missing
	if err != nil {
		return nil, err
	}
	known := map[uint64]*pb.Volume{}
	for _, q := range []*pb.QueryRequest{{Q: &pb.QueryRequest_Volumes{Volumes: true}}, {Q: &pb.QueryRequest_DeletedVolumes{DeletedVolumes: true}}} {
		rep, err := t.query(ctx, q)
		if err != nil {
			return nil, err
		}
		for _, v := range rep.Volumes {
			known[v.Id] = v
		}
	}
	for _, id := range slices.Sorted(maps.Keys(held)) {
		v := known[id]
		if v != nil && v.RestoredUnixNs == 0 {
			continue
		}
		if err := t.adoptHeld(ctx, id, held[id]); ctx.Err() != nil {
			return nil, ctx.Err()
		} else if err != nil && (v == nil || v.DeletedUnixNs > 0) {
			failures = append(failures, err)
		}
	}
	return failures, nil
}

func (t *Truster) adoptHeld(ctx context.Context, id uint64, held *heldVolume) error {
	if rep, err := t.query(ctx, goneQuery(id)); err != nil || len(rep.Gone) > 0 {
		return err
	}
	v, _, err := t.read(ctx, id, false)
	if err != nil && status.Of(err) != status.NotFound || v != nil && v.RestoredUnixNs == 0 {
		return err
	}
	var stored [][]byte
	for store, h := range held.on {
		rep, err := t.ask(ctx, h, &pb.SurveyRequest{VolumeId: id, Store: store[:], AfterChunk: math.MaxUint64, WithRecord: true})
		if err != nil {
			return err
		}
		stored = append(stored, rep.GetRecord())
	}
	records, err := t.decodeRecords(ctx, id, stored)
	if err != nil {
		return err
	}
	if v == nil && len(records) == 0 && held.hasData && !t.Force {
		return status.Errorf(status.Held, "the stores have data of a volume id:%d that the metadata lacks, but no record of it: "+
			"start all hosts; or copy it with `cairn store rescue`, and use --force to leave it out", id)
	}
	_, err = t.adopt(ctx, v, records)
	return err
}

func goneQuery(id uint64) *pb.QueryRequest {
	return &pb.QueryRequest{Q: &pb.QueryRequest_Gone{Gone: &pb.GoneVolumes{VolumeIds: []uint64{id}}}, WithEras: true}
}

// decodeRecords fails if the stores have records of a volume and none is intact.
func (t *Truster) decodeRecords(ctx context.Context, id uint64, stored [][]byte) (records []*survey.Record, err error) {
	rep, err := t.query(ctx, goneQuery(id))
	if err != nil {
		return nil, err
	}
	var damage error
	for _, b := range stored {
		r, err := rescue.Decode(b)
		switch {
		case len(b) == 0:
		case err != nil:
			damage = err
		case r.Volume.Id != id:
			damage = errors.New("it describes another volume")
		default:
			records = append(records, &survey.Record{Volume: r.Volume, Chunks: r.Chunks(), Moment: r.Moment, Lost: state.MomentLost(rep.Eras, r.Moment)})
		}
	}
	if damage != nil && len(records) == 0 && !t.Force {
		return nil, status.Errorf(status.Held, "volume id:%d stays closed: its record on the stores cannot be used (%v); start all hosts, or use --force to go on without its latest size and rollbacks", id, damage)
	}
	return records, nil
}

// adopt applies the name and tenant of the newest record to a closed volume, or recreates a volume if v is nil
// or has taken its ID. It returns the volume that has the ID afterwards, or nil if it has changed nothing.
func (t *Truster) adopt(ctx context.Context, v *pb.Volume, records []*survey.Record) (*pb.Volume, error) {
	others := slices.DeleteFunc(slices.Clone(records), func(r *survey.Record) bool { return v != nil && state.SameVolume(v, r.Volume) })
	r := survey.Newest(others)
	switch {
	case v != nil && r != nil && len(others) < len(records):
		return nil, state.ErrIDReused(v)
	case v != nil && r == nil:
		in := surveyInput(v, nil)
		in.Records = records
		if r = in.Newer(); r != nil && !state.NeedsAdoption(v, r.Volume) {
			return nil, nil
		}
	}
	if r == nil {
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(ctx, surveyTimeout)
	defer cancel()
	res, err := t.Session.Meta.Do(ctx, &pb.Command{Op: &pb.Command_TrustVolume{TrustVolume: &pb.TrustVolume{Adopt: r.Volume}}})
	if status.Of(err) == status.Unsupported {
		return nil, errNeedsVersion(r.Volume, state.RevertFormat)
	} else if err != nil {
		return nil, err
	}
	t.reportAdoption(v, r.Volume, res.Volume)
	return res.Volume, nil
}

func (t *Truster) reportAdoption(was, record, v *pb.Volume) {
	say := t.Session.Say
	switch missing := was == nil || !state.SameVolume(was, record); {
	case v.DeletedUnixNs > 0 && (missing || was.DeletedUnixNs == 0):
		say("volume %s was deleted after the backup: it is kept as id:%d until you undelete or purge it", v.Name, v.Id)
	case missing:
		say("volume %s was created after the backup, and was found on the stores", v.Name)
	case was.DeletedUnixNs > 0 && v.DeletedUnixNs == 0:
		say("volume %s was undeleted after the backup", v.Name)
	case was.Name != v.Name:
		say("volume %s was renamed to %s after the backup", was.Name, v.Name)
	}
	if was != nil && was.Tenant != v.Tenant && state.SameVolume(was, record) {
		say("volume %s was given to tenant %q after the backup", v.Name, v.Tenant)
	}
	if v.DeletedUnixNs == 0 && record.DeletedUnixNs > 0 {
		say("volume %s was deleted after the backup, but is back because a VM or a task of the backup has it", v.Name)
	} else if v.DeletedUnixNs == 0 && v.Name != record.Name {
		say("volume %s was last named %s: that name or its own is in use, so rename it yourself", v.Name, record.Name)
	}
}
