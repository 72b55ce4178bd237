// This file works out from the metadata what the permanent loss of a host means for each volume.

package clusterops

import (
	"context"
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
)

// HostLoss is the JSON output of `cairn host lost`.
type HostLoss struct {
	_ struct{} `doc:"what the permanent loss of a host means for its volumes"`

	Host     string       `json:"host" doc:"name of the host"`
	Token    string       `json:"token" doc:"pass it as accept to proceed with this loss; empty if no volume has to be recovered"`
	Declared bool         `json:"declared" doc:"whether the host has been given up; false in a dry run"`
	Volumes  []LostVolume `json:"volumes" doc:"the volumes that have a replica on the host, or are attached there"`
}

// LostVolume is a volume that has a replica on a lost host, or is attached there.
type LostVolume struct {
	_ struct{} `doc:"a volume that depends on a lost host"`

	Volume    string   `json:"volume" doc:"name of the volume"`
	Action    string   `json:"action" enum:"rebuild,recover,wait,delete" doc:"what happens to it; you have to act on wait and delete"`
	Detach    bool     `json:"detach" doc:"whether it is detached by force"`
	Loss      string   `json:"loss" doc:"the loss in words; empty if there is none"`
	Snapshots []string `json:"snapshots" doc:"the snapshots that the loss may affect, as VOLUME@NAME"`
	Clones    []string `json:"clones" doc:"the clones that the loss may affect, at any depth"`
	Failure   string   `json:"failure" doc:"why the action has failed; empty if it has not"`

	v         *pb.Volume
	lostBytes uint64 // of the chunks that have no replica left
}

// The values of LostVolume.Action.
const (
	lossRebuild = "rebuild" // every chunk has an in-sync replica elsewhere
	lossRecover = "recover" // some chunk has only outdated replicas left, or none
	lossWait    = "wait"    // a replica that it needs is offline, but not lost
	lossDelete  = "delete"  // nothing can be recovered; the user has to delete it
)

// lostStores classifies the stores by id. One that is neither up nor gone may return.
type lostStores struct {
	host     string // the lost one
	up, gone map[string]bool
	giveUp   map[string]string // advice on how to give up a store that may return
}

// longSilence is how long a drained host must be down to count as lost. A reboot takes less.
const longSilence = 10 * time.Minute

// classifyStores also counts as gone the drained hosts that have long been down, as an earlier
// `host lost` leaves them, and the drained stores that are offline on a running host. Otherwise two
// failures would wait for each other.
func classifyStores(hosts []*pb.HostState, lost string) lostStores {
	c := lostStores{lost, map[string]bool{}, map[string]bool{}, map[string]string{}}
	for _, h := range hosts {
		for _, s := range h.Stores {
			switch id := string(s.Store.Id); {
			case h.Up && s.Up:
				c.up[id] = true
			case h.Up:
				c.gone[id], c.giveUp[id] = s.Store.Retired, fmt.Sprintf("run `cairn store drain %x` and repeat this command", id)
			case h.Host.Name == lost:
				c.gone[id] = true
			case h.Host.Drained:
				c.gone[id] = longSilent(h)
				c.giveUp[id] = fmt.Sprintf("repeat this command when that host has been down for %.0f minutes and is not in maintenance", longSilence.Minutes())
			default:
				c.giveUp[id] = fmt.Sprintf("run `cairn host lost %s`", h.Host.Name)
			}
		}
	}
	return c
}

// longSilent reports whether a host has been down for longSilence, and is not expected back. A new leader
// knows the time only from the event log.
func longSilent(h *pb.HostState) bool {
	return !state.Away(h.Host) &&
		(h.LastSeenMs >= longSilence.Milliseconds() || h.LastSeenMs < 0 && h.ToldUnixNs > 0 && time.Since(time.Unix(0, h.ToldUnixNs)) >= longSilence)
}

// planLoss lists the affected volumes. Its token changes with anything that changes what they lose.
func (s HostService) planLoss(ctx context.Context, host string, stores lostStores) (*HostLoss, error) {
	w := &HostLoss{Host: host, Volumes: []LostVolume{}}
	byParent := map[uint64][]*pb.Volume{}
	for _, q := range []*pb.QueryRequest{volumeops.AssessedVolumes(), volumeops.DeletedVolumes()} {
		err := volumeops.Volumes(s.Session).Each(ctx, q, func(v *pb.Volume) error {
			if o := v.Origin; o != nil {
				byParent[o.VolumeId] = append(byParent[o.VolumeId], v)
			}
			if v.HolderHost == host || slices.ContainsFunc(v.Members, func(m *pb.Member) bool { return m.Host == host }) {
				w.Volumes = append(w.Volumes, LostVolume{Volume: v.Name, Action: lossRebuild, Detach: v.HolderHost == host, Snapshots: []string{}, Clones: []string{}, v: v})
			}
			return nil
		})
		if err != nil {
			return nil, err
		}
	}
	sum := sha256.New()
	for i := range w.Volumes {
		l := &w.Volumes[i]
		if l.v.Health.GetReplicasLeft() > 0 {
			continue
		}
		left, err := s.remainsOf(ctx, l.v, stores)
		if err != nil {
			return nil, err
		}
		if left.decide(l); l.Action == lossRecover || l.Action == lossDelete {
			l.Snapshots, l.Clones = volumeops.DependentsOf(l.v, byParent)
		}
		if l.Action == lossRecover {
			fmt.Fprintln(sum, host, l.v.Id, l.v.Revision, l.Loss)
			w.Token = fmt.Sprintf("%x", sum.Sum(nil)[:8])
		}
	}
	return w, nil
}

// remains sums up the chunks of a volume that have no reachable in-sync replica.
type remains struct {
	lostStores
	outdated, lost uint64     // chunks with an outdated replica, and with none
	since          int64      // when the first of the outdated chunks fell behind; 0 if unknown
	keysLost       bool       // the encryption header has no replica
	awaited        *pb.Member // a replica that may return
	givenUp        []string   // the hosts with the lost replicas
}

func (s HostService) remainsOf(ctx context.Context, v *pb.Volume, stores lostStores) (*remains, error) {
	r, next := &remains{lostStores: stores}, uint64(0)
	return r, s.EachPage(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Volume{Volume: volumeops.ByID(v.Id)}, WithChunks: true}, func(part *pb.QueryReply) error {
		if len(part.Volumes) > 0 {
			v = part.Volumes[0]
		}
		for _, c := range part.Chunks {
			if uint64(c.Index) >= next { // a retry repeats pages
				next = uint64(c.Index) + 1
				r.add(v, c)
			}
		}
		return nil
	})
}

func (r *remains) add(v *pb.Volume, c *pb.Chunk) {
	var newest *pb.Member // of the replicas that are not gone
	var gone []string
	for _, m := range v.Members {
		switch id := string(m.Store); {
		case !slices.ContainsFunc(c.Stores, func(s []byte) bool { return string(s) == id }):
		case m.InSync && r.up[id]:
			return
		case r.gone[id]:
			gone = append(gone, m.Host)
		case newest == nil, m.InSync, !newest.InSync && m.OutUnixNs > newest.OutUnixNs:
			newest = m
		}
	}
	r.givenUp = slices.Compact(slices.Sorted(slices.Values(append(gone, r.givenUp...))))
	switch {
	case newest == nil:
		r.lost++
		r.keysLost = r.keysLost || c.Index == uint32(ids.HeaderChunk)
	case !r.up[string(newest.Store)]:
		r.awaited = newest
	default:
		since := newest.OutUnixNs
		if newest.Older { // restored from an image of unknown age
			since = 0
		}
		if r.outdated++; r.outdated == 1 || since < r.since {
			r.since = since
		}
	}
}

// decide fills in a volume's action and loss.
func (r *remains) decide(l *LostVolume) {
	v := l.v
	switch {
	case r.awaited != nil:
		l.Action, l.Loss = lossWait, fmt.Sprintf("unknown: it needs its replica on %s; bring that back, or %s", r.awaited.Host, r.giveUp[string(r.awaited.Store)])
	case r.outdated+r.lost == 0:
	case v.DeletedUnixNs > 0:
		l.Action, l.Loss = lossDelete, fmt.Sprintf("it is deleted and incomplete%s: run `cairn volume purge %s`, or undelete it and repeat this command", r.unlessOthersReturn(), v.Name)
	case r.keysLost || r.lost >= v.ChunkCount:
		l.Action, l.Loss = lossDelete, "all data"+r.unlessOthersReturn()+": delete and purge the volume, and restore it from a backup"
	default:
		l.Action, l.lostBytes, l.Loss = lossRecover, r.lost*v.ChunkBytes, r.describe(v)
		l.Detach = l.Detach || v.HolderHost != "" && !v.Maintenance
	}
}

// unlessOthersReturn names the hosts whose replicas count as lost although the user has not named them.
func (r *remains) unlessOthersReturn() string {
	others := slices.DeleteFunc(slices.Clone(r.givenUp), func(h string) bool { return h == r.host })
	if len(others) == 0 {
		return ""
	}
	return ", unless you can bring back its replicas on " + strings.Join(others, ", ")
}

func (r *remains) describe(v *pb.Volume) string {
	var parts []string
	if since := "an unknown time"; r.outdated > 0 {
		if r.since > 0 {
			since = units.Time(r.since)
		}
		parts = append(parts, fmt.Sprintf("the writes to %s since %s", ids.FormatSize(r.outdated*v.ChunkBytes), since))
	}
	if r.lost > 0 {
		parts = append(parts, ids.FormatSize(r.lost*v.ChunkBytes)+", which will return I/O errors until overwritten")
	}
	if len(r.givenUp) > 0 {
		parts = append(parts, "gives up the replicas on "+strings.Join(r.givenUp, ", "))
	}
	return strings.Join(parts, "; ")
}
