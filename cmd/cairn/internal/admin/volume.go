package admin

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/chunk/store"
	"github.com/cairnstore/cairn/cmd/cairn/internal/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/linux"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Recover has a host compare the copies of a volume.
func (s *Session) Recover(ctx context.Context, r *pb.RecoverVolumeRequest) (*pb.RecoveryReport, error) {
	v, err := s.Meta.Volume(ctx, r.Volume)
	if err != nil {
		return nil, err
	}
	host, err := s.chooseHost(ctx, v, true)
	if err != nil {
		return nil, err
	}
	rep, err := metaclient.OnHost(ctx, s.Meta, host, pb.HostControlClient.RecoverVolume, r)
	return rep.GetReport(), err
}

// TagsThere says which of the tags that are to be taken away a volume does not have.
func (s *Session) TagsThere(ctx context.Context, volume string, names []string) error {
	if len(names) == 0 {
		return nil
	}
	v, err := s.Meta.Volume(ctx, volume)
	if err != nil {
		return err
	}
	for _, n := range names {
		if _, ok := v.Tags[n]; !ok {
			s.Say("volume %s has no tag %s", v.Name, units.Shown(n))
		}
	}
	return nil
}

// The first host of a new cluster has its stores in service some seconds after there is
// metadata: for so long, and so often, a first volume waits for it.
const (
	firstHostMaxWait = 15 * time.Second
	firstHostPoll    = 100 * time.Millisecond
)

// Create carries out a command that makes volumes.
func (s *Session) Create(ctx context.Context, cmd *pb.Command) (*pb.Result, error) {
	wait := time.NewTimer(firstHostMaxWait)
	defer wait.Stop()
	for told := false; ; told = true {
		res, err := s.Meta.Do(ctx, cmd)
		if status.Of(err) != status.NoSpace {
			return res, err
		}
		hosts, herr := s.Meta.Hosts(ctx)
		if herr != nil || slices.ContainsFunc(hosts, func(h *pb.HostState) bool { return len(h.Stores) > 0 }) {
			return nil, err
		}
		if !told {
			s.Say("waiting for the cluster's first host")
		}
		select {
		case <-ctx.Done():
			return nil, err
		case <-wait.C:
			return nil, err
		case <-time.After(firstHostPoll):
		}
	}
}

// ResizeTo grows a volume, or shrinks it as r says where nothing is lost.
func (s *Session) ResizeTo(ctx context.Context, r *pb.ShrinkVolumeRequest) error {
	v, err := s.Meta.Volume(ctx, r.Volume)
	if err != nil {
		return err
	}
	if r.Volume = v.Name; r.SizeBytes < v.SizeBytes {
		return s.Shrink(ctx, v, r)
	}
	if err := CutOff(ctx, func() (*pb.Volume, error) { return s.Meta.Volume(ctx, v.Name) }); err != nil {
		return err
	}
	if err := s.Resize(ctx, v.Name, r.SizeBytes); err != nil {
		return err
	}
	s.Say("volume %s has %s now", v.Name, ids.FormatSize(r.SizeBytes))
	return nil
}

func (s *Session) Resize(ctx context.Context, name string, bytes uint64) error {
	res, err := s.Meta.Do(ctx, &pb.Command{Op: &pb.Command_ResizeVolume{ResizeVolume: &pb.ResizeVolume{Volume: name, SizeBytes: bytes}}})
	if err != nil {
		return err
	}
	return s.Refreshed(ctx, res.Volume)
}

// Refreshed returns when the volume's user sees its size. The host hears of it
// by itself; this is to know.
func (s *Session) Refreshed(ctx context.Context, v *pb.Volume) error {
	if v.HolderHost == "" {
		return nil
	}
	lost, err := s.HostLost(ctx, v.HolderHost, v.Name, false)
	if lost {
		s.Say("host %s is down: the user of volume %s sees the new size when the volume is served again", v.HolderHost, v.Name)
		return nil
	}
	if err == nil {
		err = metaclient.TellHost(ctx, s.Meta, v.HolderHost, pb.HostControlClient.RefreshVolume, &pb.VolumeRef{Volume: v.Name})
		if status.Of(err) == status.NotFound {
			return nil // a repair or a command has just detached it, or the attach is still under way
		}
	}
	if err != nil {
		return fmt.Errorf("volume %s has its new size, but its user on host %s does not see it yet: %w", v.Name, v.HolderHost, err)
	}
	return nil
}

// Shrink has the volume's gateway do it.
func (s *Session) Shrink(ctx context.Context, v *pb.Volume, r *pb.ShrinkVolumeRequest) error {
	err := s.WhileAttached(ctx, v.Name, func(host string) error {
		return metaclient.TellHost(ctx, s.Meta, host, pb.HostControlClient.ShrinkVolume, r)
	})
	if err == nil {
		s.Say("volume %s has %s now; `cairn volume undo-shrink %s` gives it %s again for %v", v.Name, ids.FormatSize(r.SizeBytes), v.Name, ids.FormatSize(max(v.SizeBytes, v.ShrunkFrom)), time.Duration(r.KeepSeconds)*time.Second)
	}
	return err
}

// partedTries bounds how often it is tried to remove a clone that a host copies.
const partedTries = 10

func (s *Session) Remove(ctx context.Context, name string, keep time.Duration, force bool) error {
	v, err := s.Meta.Volume(ctx, name)
	if err == nil && len(v.Layers) > 0 && v.HolderHost == "" && !force { // its snapshots may be read
		err = s.Meta.Unused(ctx, name, "")
	}
	if err != nil {
		return err
	}
	op := &pb.Command{Op: &pb.Command_DeleteVolume{DeleteVolume: &pb.DeleteVolume{Volume: name, KeepSeconds: units.Seconds(keep)}}}
	res, err := s.Meta.Do(ctx, op)
	if status.Of(err) == status.Held && v.HolderHost != "" && (force || v.Borrowed) {
		lost, derr := s.detachIfLost(ctx, name, v.HolderHost, false)
		if derr != nil {
			return derr
		}
		if lost {
			res, err = s.Meta.Do(ctx, op)
		}
	}
	for try := 1; (v.Parting || v.Rekeying) && status.Of(err) == status.Held && try < partedTries; try++ { // a host copies it, and may just have begun, or ended
		var now *pb.Volume
		if now, err = s.Meta.Volume(ctx, name); err == nil && now.Borrowed {
			err = s.DetachBy(ctx, name, false) // refused if a command works on it too
		}
		if err == nil {
			res, err = s.Meta.Do(ctx, op)
		}
		if err != nil && linux.Sleep(ctx, borrowAgain) != nil {
			break
		}
	}
	if err == nil && keep > 0 {
		s.Say("volume %s is removed; `cairn volume undelete id:%d` brings it back until %s", name, res.Volume.Id, units.Time(res.Volume.PurgeUnixNs))
	}
	return err
}

func viewTenant(t *pb.Tenant) health.Tenant {
	return health.Tenant{Name: t.Name, Volumes: t.Volumes, CPUQuota: t.CpuQuota, MemoryQuota: t.MemoryQuotaBytes, Logical: t.LogicalBytes, LogicalQuota: t.LogicalQuotaBytes,
		Physical: t.PhysicalBytes, PhysicalQuota: t.PhysicalQuotaBytes, Deleted: t.DeletedBytes}
}

func (s *Session) Tenants(ctx context.Context) ([]health.Tenant, error) {
	rep, err := s.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Tenants{Tenants: true}})
	out := []health.Tenant{}
	for _, t := range rep.GetTenants() {
		out = append(out, viewTenant(t))
	}
	return out, err
}

// ---- what there is

// Pool is where the space went. On the stores:
//
//	capacity = live + reclaimable + free
//	live     = of volumes + of deleted volumes + of nobody
type Pool struct {
	Room
	Retired     uint64       `json:"retiredBytes"`     // live on retired stores, which the capacity leaves out
	Live        uint64       `json:"liveBytes"`        // blocks that can be read, all copies
	Reclaimable uint64       `json:"reclaimableBytes"` // used - live: comes back by compaction
	OfVolumes   uint64       `json:"liveOfVolumesBytes"`
	OfDeleted   uint64       `json:"liveOfDeletedBytes"`
	OfNobody    uint64       `json:"liveOfNobodyBytes"` // removed and not collected yet, or written since
	Silent      []string     `json:"silentHosts"`       // hosts whose part is as of their last word, and has no volumes in it
	Volumes     []PoolVolume `json:"volumes"`
}

// Room is the part that metadata knows by itself, from heartbeats.
type Room struct {
	Capacity uint64 `json:"capacityBytes"` // of the stores that are in service and up
	Used     uint64 `json:"usedBytes"`     // of them: segments in use
	Free     uint64 `json:"freeBytes"`     // capacity - used
	Logical  uint64 `json:"logicalBytes"`  // sizes of all volumes
	Placed   uint64 `json:"placedBytes"`   // chunks × copies
	Thick    uint64 `json:"thickBytes"`    // set aside for thick volumes
	Copies   int    `json:"usualCopies"`   // of a volume for which nobody names a number
}

type PoolVolume struct {
	Name    string `json:"name"`
	Tenant  string `json:"tenant,omitempty"`
	Logical uint64 `json:"logicalBytes"`
	Placed  uint64 `json:"placedBytes"`
	Live    uint64 `json:"liveBytes"` // all copies
	Deleted bool   `json:"deleted"`
}

// Pool adds up what metadata and every store say.
func (s *Session) Pool(ctx context.Context) (*Pool, error) {
	rep, err := s.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Tenants{Tenants: true}, WithVolumes: true})
	if err != nil {
		return nil, err
	}
	p := &Pool{Room: roomOf(rep), Silent: []string{}, Volumes: []PoolVolume{}}
	live, err := s.liveBytes(ctx, p)
	if err != nil {
		return nil, err
	}
	for _, v := range rep.Volumes {
		x := PoolVolume{Name: v.Name, Tenant: v.Tenant, Logical: v.SizeBytes, Placed: v.ChunkCount * v.ChunkBytes * uint64(v.Replicas), Live: live[v.Id], Deleted: v.DeletedUnixNs > 0}
		if x.Deleted {
			p.OfDeleted += x.Live
		} else {
			p.OfVolumes += x.Live
		}
		delete(live, v.Id)
		p.Volumes = append(p.Volumes, x)
	}
	for _, n := range live {
		p.OfNobody += n
	}
	p.Live = p.OfVolumes + p.OfDeleted + p.OfNobody
	p.Free = p.Capacity - min(p.Used, p.Capacity)
	p.Reclaimable = p.Used - min(p.Live-min(p.Retired, p.Live), p.Used)
	return p, nil
}

func roomOf(rep *pb.QueryReply) Room {
	return Room{Logical: rep.Pool.LogicalBytes, Placed: rep.Pool.PlacedBytes, Thick: rep.Pool.ThickBytes}
}

// Room asks no host: one that hangs holds nobody up.
func (s *Session) Room(ctx context.Context) (r Room, err error) {
	rep, err := s.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Tenants{Tenants: true}})
	if err != nil {
		return r, err
	}
	hosts, err := s.Meta.Hosts(ctx)
	r = roomOf(rep)
	for _, h := range hosts {
		r.copyOn(h)
		for _, st := range h.Stores {
			if st.Up && !st.Store.Retired {
				r.Capacity += st.Usage.GetCapacityBytes()
				r.Used += st.Usage.GetUsedBytes()
			}
		}
	}
	r.Free = r.Capacity - min(r.Used, r.Capacity)
	return r, err
}

// copyOn counts a host that can have a copy.
func (r *Room) copyOn(h *pb.HostState) {
	if slices.ContainsFunc(h.Stores, func(st *pb.StoreState) bool { return !st.Store.Retired }) {
		r.Copies = min(r.Copies+1, usualCopies)
	}
}

// usualCopies is how many a volume gets, where there are so many hosts.
const usualCopies = 3

// liveBytes asks every host what its stores hold, and sums capacity and use.
func (s *Session) liveBytes(ctx context.Context, p *Pool) (map[uint64]uint64, error) {
	hosts, err := s.Meta.Hosts(ctx)
	if err != nil {
		return nil, err
	}
	live := map[uint64]uint64{}
	for _, h := range hosts {
		stores, retired, down := []*pb.StoreUsage{}, map[string]bool{}, map[string]bool{}
		p.copyOn(h)
		for _, st := range h.Stores {
			down[string(st.Store.Id)] = !st.Up
			if retired[string(st.Store.Id)] = st.Store.Retired; st.Usage != nil {
				stores = append(stores, st.Usage)
			}
		}
		rep, err := metaclient.CallHost(ctx, s.Meta, h.Host, pb.HostControlClient.HostStatus, &pb.HostStatusRequest{})
		if err != nil {
			p.Silent = append(p.Silent, h.Host.Name)
		} else {
			stores = rep.Stores
			for _, u := range stores { // newer than its last heartbeat
				down[string(u.Store)] = u.State != "ok" && !strings.HasPrefix(u.State, store.NoRoom)
			}
			for _, u := range rep.Volumes {
				live[u.VolumeId] += u.LiveBytes
			}
		}
		for _, u := range stores {
			if retired[string(u.Store)] {
				p.Retired += u.LiveBytes
				continue
			}
			if !down[string(u.Store)] {
				p.Capacity += u.CapacityBytes
				p.Used += u.UsedBytes
			}
		}
	}
	return live, nil
}

// cutWait bounds the removal of a tail, a part at a time.
const cutWait = 30 * time.Second

// CutOff waits until what a final shrink has left beyond a volume's end is gone: a volume
// does not grow over it.
func CutOff(ctx context.Context, look func() (*pb.Volume, error)) error {
	for end := time.Now().Add(cutWait); ; linux.Sleep(ctx, 50*time.Millisecond) {
		v, err := look()
		switch {
		case err != nil || v.ShrunkFrom == 0 || v.UndoUnixNs > time.Now().UnixNano():
			return err
		case ctx.Err() != nil:
			return ctx.Err()
		case time.Now().After(end):
			return status.Errorf(status.Conflict, "what volume %s had beyond its end before it was shrunk is still being removed: grow it in a minute", v.Name)
		}
	}
}

// NewTenant tells of a tenant that came to be with its first volumes and has no quota,
// while others have: it may be misspelt.
func NewTenant(ts []health.Tenant, name string, volumes int) string {
	var bound []string
	for _, t := range ts {
		has := t.LogicalQuota+t.PhysicalQuota+t.MemoryQuota+uint64(t.CPUQuota) > 0
		switch {
		case t.Name == name && (has || t.Volumes > uint64(volumes)):
			return ""
		case has:
			bound = append(bound, t.Name)
		}
	}
	if len(bound) == 0 {
		return ""
	}
	return fmt.Sprintf("tenant %s is new and has no quota, while others have (%s): `cairn tenant set %s` gives it one; if it is misspelt, `cairn volume set --tenant` gives the volume to the right one", name, units.Some(bound), name)
}
