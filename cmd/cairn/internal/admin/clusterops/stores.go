// This file inspects, scrubs and retires stores.

package clusterops

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/etag"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/internal/linux"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/meta/risk"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// storePoll is the interval at which a scrub's progress is polled.
const storePoll = 250 * time.Millisecond

// Find returns the store whose ID starts with name.
func (s StoreService) Find(ctx context.Context, name string) (*pb.Store, error) {
	st, err := s.FindStore(ctx, name)
	return st.GetStore(), err
}

// StoreDetail is the output of `cairn store show -o json`.
type StoreDetail struct {
	_ struct{} `doc:"a store with its contents and its scrub"`

	ID   string `json:"id" doc:"ID, which is never reused"`
	Host string `json:"host" doc:"name of the host"`
	ETag string `json:"etag,omitempty" doc:"identifies the object and its settings, for If-Match"`
	health.Disk
	Drives      []health.Drive    `json:"drives,omitempty" doc:"health of the drives below it; absent without smartctl"`
	Kind        string            `json:"kind" doc:"file, thin file or device; empty if its host is unreachable"`
	Incarnation uint64            `json:"incarnation" doc:"number that changes when the store may have lost data"`
	Openings    uint64            `json:"openings" doc:"how often it was opened"`
	Size        uint64            `json:"sizeBytes" doc:"size in bytes"`
	Capacity    uint64            `json:"capacityBytes" doc:"space available for data"`
	Used        uint64            `json:"usedBytes" doc:"size of the segments in use"`
	Live        uint64            `json:"liveBytes" doc:"size of the blocks that can still be read"`
	Saved       uint64            `json:"savedBytes,omitempty" doc:"the part of liveBytes that compression saves"`
	State       string            `json:"state" doc:"ok, or what is wrong"`
	Note        string            `json:"note" doc:"damage that was found when it was opened"`
	Retired     bool              `json:"retired" doc:"whether it is being drained"`
	CopiesLeft  int               `json:"copiesLeft" doc:"number of volumes with a replica on it"`
	Volumes     map[string]uint64 `json:"volumesLiveBytes" doc:"live data of each volume"`
	Scrub       Scrub             `json:"scrub" doc:"its scrub"`
	Bad         []BadBlocks       `json:"badBlocks" doc:"the first 1,000 of them"`
	BadCount    uint64            `json:"badBlockCount" doc:"number of unreadable blocks"`
}

// Scrub is the state of a store's current or latest scrub.
type Scrub struct {
	_ struct{} `doc:"the state of a store's scrub"`

	Running      bool    `json:"running" doc:"whether a pass is running"`
	Percent      float64 `json:"percent" doc:"progress of the running pass"` // by segment number
	ReadBytes    uint64  `json:"readBytes" doc:"bytes read"`
	Verified     uint64  `json:"blocksVerified" doc:"blocks verified"`
	BadBlocks    uint64  `json:"badBlocks" doc:"damaged blocks found"`
	BadHeads     uint64  `json:"recordsWrittenAnew" doc:"damaged records that were repaired"`
	NotRewritten uint64  `json:"recordsNotYetWrittenAnew" doc:"damaged records that await their repair"`
	Supers       uint64  `json:"superblocksWrittenAnew" doc:"damaged superblocks that were repaired"`
	AgeS         int64   `json:"ageSeconds" doc:"time since the last complete pass; -1 for never"`
	Pace         uint64  `json:"bytesPerSecond" doc:"its read rate"`
}

// BadBlocks identifies an unreadable block.
type BadBlocks struct {
	_ struct{} `doc:"a block that a store cannot read"`

	Volume uint64 `json:"volumeId" doc:"ID of the volume"`
	Chunk  uint64 `json:"chunkId" doc:"ID of its chunk"`
	Layer  uint32 `json:"layer" doc:"ID of its layer"`
	Block  uint32 `json:"block" doc:"number of the block in its chunk"`
}

// Query requests a store's details from its host.
func (s StoreService) Query(ctx context.Context, st *pb.Store) (*pb.StoreReply, error) {
	return metaclient.OnHost(ctx, s.Meta, st.Host, pb.HostControlClient.ShowStore, &pb.StoreRef{Store: st.Id})
}

// Show returns a store's details. If its host is unreachable, the result has only what the metadata
// knows.
func (s StoreService) Show(ctx context.Context, name string) (*StoreDetail, error) {
	known, err := s.FindStore(ctx, name)
	if err != nil {
		return nil, err
	}
	st := known.Store
	rep, away := s.Query(ctx, st)
	if away == nil {
		known.Usage = rep.Usage
	} else {
		rep = &pb.StoreReply{Incarnation: st.Incarnation, Life: st.Life, Usage: &pb.StoreUsage{CapacityBytes: st.CapacityBytes, State: "not reached: " + away.Error()}}
	}
	d := &StoreDetail{ID: fmt.Sprintf("%x", st.Id), Host: st.Host, Disk: health.DiskOf(known), Drives: health.ViewDrives(known.Usage), Kind: rep.Kind, Incarnation: rep.Incarnation, Openings: rep.Life, Size: rep.SizeBytes,
		Capacity: rep.Usage.GetCapacityBytes(), Used: rep.Usage.GetUsedBytes(), Live: rep.Usage.GetLiveBytes() + rep.Usage.GetSavedBytes(), State: health.StateOf(rep.Usage), Note: rep.Note,
		Saved: rep.Usage.GetSavedBytes(), Retired: st.Retired, Volumes: map[string]uint64{}, Scrub: viewScrub(rep.Scrub), Bad: []BadBlocks{}}
	d.ETag = etag.Of(st)
	d.Path = cmp.Or(rep.Path, d.Path)
	names := map[uint64]string{} // the volumes that have data on the store
	for _, v := range rep.Volumes {
		names[v.VolumeId] = fmt.Sprintf("id:%d", v.VolumeId)
	}
	err = volumeops.Volumes(s.Session).Each(ctx, volumeops.AllVolumes(), func(v *pb.Volume) error {
		if names[v.Id] != "" {
			names[v.Id] = v.Name
		}
		for _, m := range v.Members {
			if string(m.Store) == string(st.Id) {
				d.CopiesLeft++
			}
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	for _, v := range rep.Volumes {
		d.Volumes[names[v.VolumeId]] = v.LiveBytes
	}
	d.BadCount = rep.BadBlocks
	for _, b := range rep.Bad {
		d.Bad = append(d.Bad, BadBlocks{Volume: b.VolumeId, Chunk: b.ChunkId, Layer: b.Layer, Block: b.Block})
	}
	return d, nil
}

func viewScrub(s *pb.ScrubState) Scrub {
	v := Scrub{Running: s.GetRunning(), ReadBytes: s.GetReadBytes(), Verified: s.GetBlocks(), BadBlocks: s.GetBadBlocks(), BadHeads: s.GetBadHeads(),
		NotRewritten: s.GetUnrescued(), Supers: s.GetSuperblocks(), AgeS: -1, Pace: s.GetBytesPerSecond()}
	if s.GetSegments() > 0 {
		v.Percent = float64(s.Segment) * 100 / float64(s.Segments)
	}
	if s.GetFinishedUnixNs() > 0 {
		v.AgeS = int64(time.Since(time.Unix(0, s.FinishedUnixNs)).Seconds())
	}
	return v
}

// ScrubStore describes a scrub.
type ScrubStore struct {
	request.Acts

	Name string `json:"-" path:"name" doc:"name"`
	Pace uint64 `json:"bytesPerSecond,omitempty" flag:"pace,rate" default:"32M" doc:"read rate in bytes per second"`
	Wait bool   `json:"wait,omitempty" flag:"wait" doc:"wait for the result, and fail if damage is found"`
}

// Validate checks what needs no cluster.
func (r ScrubStore) Validate() error {
	if r.Pace == 0 {
		return status.Errorf(status.Invalid, "--pace must be greater than 0")
	}
	return nil
}

// Scrub starts a scrub. With r.Wait, it returns the store's details at the end.
func (s StoreService) Scrub(ctx context.Context, r ScrubStore) (_ *StoreDetail, err error) {
	if err := r.Validate(); err != nil {
		return nil, err
	}
	st, err := s.Find(ctx, r.Name)
	if err != nil {
		return nil, err
	}
	err = metaclient.TellHost(ctx, s.Meta, st.Host, pb.HostControlClient.ScrubStore, &pb.ScrubStoreRequest{Store: st.Id, BytesPerSecond: r.Pace})
	if err != nil || !r.Wait {
		return nil, err
	}
	rep, err := s.Query(ctx, st)
	if err != nil {
		return nil, err
	}
	b := s.Progress("verifying", int64(rep.Usage.GetUsedBytes()))
	defer func() { b.Finish(err) }()
	for read := uint64(0); ; linux.Sleep(ctx, storePoll) {
		if rep, err = s.Query(ctx, st); err != nil {
			return nil, err
		}
		if n := rep.Scrub.GetReadBytes(); n > read {
			b.Add(int64(n - read))
			read = n
		}
		if rep.Usage.GetCondition() == pb.StoreUsage_FAILED {
			return nil, status.Errorf(status.IO, "store %x: %s", st.Id[:4], rep.Usage.GetState())
		}
		if !rep.Scrub.GetRunning() {
			return s.Show(ctx, r.Name)
		}
	}
}

// Verdict returns an error if a completed scrub left damage unrepaired.
func (d *StoreDetail) Verdict() error {
	if n := d.BadCount; n > 0 || d.Scrub.NotRewritten > 0 {
		return status.Errorf(status.Corrupt, "store %s has %s and %s not yet rewritten: the volumes' "+
			"gateways repair them from other replicas; `cairn store show %s` lists what remains",
			d.ID[:8], units.Count(n, "unreadable block"), units.Count(d.Scrub.NotRewritten, "damaged record"), d.ID[:8])
	}
	return nil
}

// Verified summarises a completed scrub in one line.
func (d *StoreDetail) Verified() string {
	return fmt.Sprintf("store %s: %s verified, %s read, %d found bad, %s and %s rewritten",
		d.ID[:8], units.Count(d.Scrub.Verified, "block"), ids.FormatSize(d.Scrub.ReadBytes), d.Scrub.BadBlocks,
		units.Count(d.Scrub.BadHeads, "damaged record"), units.Count(d.Scrub.Supers, "superblock"))
}

// ReplicaCount counts the volumes that have a replica on a store.
func (s StoreService) ReplicaCount(ctx context.Context, id []byte) (n int, err error) {
	err = volumeops.Volumes(s.Session).Each(ctx, volumeops.AllVolumes(), func(v *pb.Volume) error {
		if slices.ContainsFunc(v.Members, func(m *pb.Member) bool { return string(m.Store) == string(id) }) {
			n++
		}
		return nil
	})
	return n, err
}

// AcceptLoss drains a store without the blocks that it cannot read.
func (s StoreService) AcceptLoss(ctx context.Context, name string) error {
	st, err := s.Find(ctx, name)
	if err != nil {
		return err
	}
	if err := s.Do(ctx, &pb.Command{Op: &pb.Command_RetireStore{RetireStore: &pb.RetireStore{Store: st.Id, Retired: true, AcceptLoss: true}}}); err != nil {
		return err
	}
	s.Say("store %x is draining; blocks that no replica can read will return I/O errors until they are overwritten", st.Id[:4])
	return nil
}

// RetireStore describes the drain of a store.
type RetireStore struct {
	request.Sets `kind:"store"`

	Name       string `json:"-" path:"name" doc:"name"`
	Undo       bool   `json:"undo,omitempty" flag:"undo" doc:"return the store to service"`
	AcceptLoss bool   `json:"acceptLoss,omitempty" flag:"accept-loss" doc:"give up the blocks that no replica can read; needs the admin role"`
}

// Retire takes a store out of service, or with r.Undo returns it to service.
func (s StoreService) Retire(ctx context.Context, r RetireStore) error {
	if r.AcceptLoss && r.Undo {
		return status.Errorf(status.Invalid, "give either --undo or --accept-loss")
	}
	if r.AcceptLoss {
		return s.AcceptLoss(ctx, r.Name)
	}
	st, err := s.Find(ctx, r.Name)
	if err != nil {
		return err
	}
	if !r.Undo {
		if err := Hosts(s.Session).warnStuck(ctx, func(x *risk.Store) bool { return x.ID == string(st.Id) }); err != nil {
			return err
		}
	}
	if err := s.Do(ctx, &pb.Command{Op: &pb.Command_RetireStore{RetireStore: &pb.RetireStore{Store: st.Id, Retired: !r.Undo}}}); err != nil {
		return err
	}
	if r.Undo {
		s.Say("store %x is in service again", st.Id[:4])
		return nil
	}
	left, err := s.ReplicaCount(ctx, st.Id)
	if err != nil {
		return err
	}
	s.Say("store %x is draining; replicas of %s will move to other stores: check the progress with `cairn store show %x`", st.Id[:4], units.Count(left, "volume"), st.Id[:4])
	return nil
}

func init() { admin.ObjectKinds["store"] = admin.ObjectKind{Read: readStore} }

func readStore(ctx context.Context, s *admin.Session, name string) (any, error) {
	st, err := admin.LookedUp(Stores(s).Find(ctx, name))
	return etag.Settings(st), err
}
