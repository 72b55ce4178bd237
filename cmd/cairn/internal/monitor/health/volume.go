// This file defines the observed state of a volume, merged from the metadata and the hosts'
// replies.

package health

import (
	"fmt"
	"strings"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/history"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/meta/policy"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
)

// Layers fills in the volume's snapshots and origin.
func (w *Volume) Layers(v *pb.Volume) {
	w.Snapshots, w.counts, w.layers = []string{}, state.CountSnapshots(v), len(v.Layers)
	for _, l := range v.Layers {
		switch {
		case l.State == pb.LayerState_LAYER_STATE_SNAPSHOT && l.Owner != state.OwnerRollback:
			w.Snapshots = append(w.Snapshots, l.Name)
		case state.AwaitsMerge(l):
			w.Merging++
		}
	}
	if v.Origin != nil {
		w.Origin = &Origin{VolumeID: v.Origin.VolumeId, Layer: v.Origin.Layer, Parting: v.Parting}
	}
}

// NoteBad records the number of unreadable blocks of each replica.
func (w *Volume) NoteBad(id uint64, said map[string]*pb.HostStatusReply) {
	for i := range w.Members {
		m := &w.Members[i]
		for _, b := range said[m.Host].GetBad() {
			if b.VolumeId == id && fmt.Sprintf("%x", b.Store) == m.Store {
				m.BadBlocks = b.Blocks
			}
		}
	}
}

// Volume is a volume as `-o json` shows it.
type Volume struct {
	_ struct{} `doc:"a volume"`

	NoUserData bool `json:"-"` // it needs no backup of its own

	ID        uint64   `json:"id" doc:"ID, which is never reused"`
	Name      string   `json:"name" doc:"name"`
	VMs       []string `json:"vms,omitempty" doc:"the VMs that have it as a disk; absent in lists"`
	SizeBytes uint64   `json:"sizeBytes" doc:"size in bytes"`
	Allocated uint64   `json:"allocatedBytes" doc:"size of the allocated chunks, counting one replica"`
	Trimmed   bool     `json:"-"` // it has empty chunks, which Allocated omits
	Replicas  uint32   `json:"replicas" doc:"number of replicas"`
	Wanted    uint32   `json:"replicasWanted,omitempty" doc:"the replica count that it grows to when enough failure domains exist"`
	Domain    string   `json:"failureDomain" doc:"what separates its replicas: host, rack or zone"`
	Epoch     uint32   `json:"epoch" doc:"number that rises with each attach"`
	Revision  uint64   `json:"revision" doc:"number that rises with each change"`
	Holder    string   `json:"attachedOn,omitempty" doc:"host that serves the volume; absent if it is detached"`
	Borrowed  bool     `json:"borrowed,omitempty" doc:"whether it is attached only temporarily, for a command, a repair or a comparison"`
	Client    string   `json:"client,omitempty" doc:"the external client that has it open"`
	Unleased  bool     `json:"unleased,omitempty" doc:"whether another host can serve its client without waiting for a lease"`
	Snapshots []string `json:"snapshots" doc:"names of its snapshots"`
	Origin    *Origin  `json:"origin,omitempty" doc:"the origin of a clone"`
	Merging   int      `json:"layersToMerge" doc:"layers of deleted snapshots"`
	State     string   `json:"state" doc:"such as free, attached or deleted"`
	URI       string   `json:"uri,omitempty" doc:"its NBD URI on its host"`
	Created   string   `json:"created" doc:"when it was created, in RFC 3339"`
	StallUs   uint64   `json:"maxWriteStallUs" doc:"longest write latency since it was attached"`
	Members   []Member `json:"members" doc:"the stores with its replicas"`

	// Health is set in lists and by `volume show`. It is absent for deleted volumes and in the
	// results of other commands.
	Health       string `json:"health,omitempty" enum:"healthy,degraded,unavailable,unknown" doc:"whether the volume is usable and has all its replicas"`
	HealthReason string `json:"healthReason,omitempty" doc:"why it is not healthy"`
	assessed     *pb.VolumeHealth

	Tenant   string            `json:"tenant,omitempty" doc:"tenant that it belongs to"`
	Tags     map[string]string `json:"tags,omitempty" doc:"tags, as names and values"`
	Thick    bool              `json:"thick" doc:"whether space is reserved for the whole volume"`
	Key      string            `json:"encryptedWith,omitempty" doc:"name of the key that wraps the volume's keys; absent if it is not encrypted"`
	Qos      *QoS              `json:"qos,omitempty" doc:"limits and reservations of I/O"`
	Deleted  string            `json:"deleted,omitempty" doc:"when it was deleted, in RFC 3339"`
	PurgeAt  string            `json:"purgeAt,omitempty" doc:"when a deleted volume is removed permanently"`
	Shrunk   uint64            `json:"shrunkFromBytes,omitempty" doc:"its size before a shrink that can be undone"`
	UndoTill string            `json:"undoUntil,omitempty" doc:"until when the shrink can be undone"`

	Compression string `json:"compression,omitempty" enum:"off" doc:"off if the volume has opted out of compression"`

	Keys           []KeyUse `json:"requiredKeys,omitempty" doc:"every key that it, its snapshots or its origins need"`
	KeysUnverified bool     `json:"keysUnverified,omitempty" doc:"whether requiredKeys has yet to be compared with the headers"`
	Rekeying       bool     `json:"rekeying,omitempty" doc:"whether a rekey has yet to rewrite some blocks"`
	PartlyPlain    bool     `json:"partlyUnencrypted,omitempty" doc:"whether it has blocks from before it was encrypted"`
	PlainSnapshots []string `json:"unencryptedSnapshots,omitempty" doc:"snapshots from before it was encrypted"`

	HeaderAuthenticated bool `json:"headerAuthenticated,omitempty" doc:"whether hosts refuse an encryption header that a store has changed"`

	counts state.SnapshotCounts
	layers int

	awaited []string // stores whose replicas have been rebuilt, and stay until they have been examined

	comparedUnixNs int64 // when the last pass of the comparison ended, or the first began; 0 if none is expected

	tailNotRekeyed bool // a rekey skipped the part that a shrink cut off
	wasPlain       bool // it held data before it was encrypted

	Recovered *Recovered `json:"recovered,omitempty" doc:"its last forced recovery"` // until `cairn volume trust`
	DataLoss  string     `json:"dataLoss,omitempty" doc:"when a loss was last accepted for it, or for the snapshot that it was cloned from, in RFC 3339"`

	lost        uint64               `json:"-"` // chunks without an in-sync replica, according to its gateway
	errorCount  uint64               `json:"-"` // client requests that failed
	lastErrorAt int64                `json:"-"` // time of the last failure, in Unix nanoseconds
	lastError   string               `json:"-"` // the error of the last failure
	attachment  *pb.AttachmentStatus `json:"-"` // what its gateway reports; nil if it was not queried
	full        uint64               `json:"-"` // writes that are waiting for free space
	fullOn      []string             `json:"-"` // the hosts whose stores are full
	Closed      bool                 `json:"closed,omitempty" doc:"whether it was restored from a metadata backup and has yet to be trusted"`

	ETag string `json:"etag,omitempty" doc:"identifies the object and its settings, for If-Match"`
}

// Admin fills in the volume's administrative settings and health from its metadata record.
func (w *Volume) Admin(v *pb.Volume) {
	w.NoUserData = !policy.HoldsUserData(v)
	w.Tenant, w.Tags, w.Thick, w.Shrunk, w.Closed = v.Tenant, v.Tags, v.Thick, v.ShrunkFrom, v.RestoredUnixNs > 0
	w.noteKeys(v)
	w.noteComparison(v)
	w.noteLate(v)
	w.Client, w.Unleased = v.Client, v.Unleased
	w.Health, w.HealthReason, w.assessed = v.Health.GetState(), v.Health.GetReason(), v.Health
	if q := v.Qos; q != nil {
		w.Qos = &QoS{IOPS: q.IopsMax, Bandwidth: q.BytesPerSecondMax, BurstMs: q.BurstMs, MinIOPS: q.IopsMin, MinBandwidth: q.BytesPerSecondMin}
	}
	if v.Uncompressed {
		w.Compression = "off"
	}
	if v.DeletedUnixNs > 0 {
		w.Deleted, w.PurgeAt, w.State = units.Time(v.DeletedUnixNs), units.Time(v.PurgeUnixNs), "deleted"
	}
	if v.ShrunkFrom > 0 {
		w.UndoTill = units.Time(v.UndoUnixNs)
	}
	if r := v.Recovered; r != nil {
		w.Recovered = &Recovered{Time: units.Time(r.UnixNs), Who: r.Who, Token: r.Token, Loss: r.Loss}
	}
	if v.DataLoss != nil {
		w.DataLoss = units.Time(v.DataLoss.UnixNs)
	}
	if w.Closed {
		w.State += ", closed"
	}
}

// AdminRows returns the rows that `cairn volume show` prints for those settings.
func (w *Volume) AdminRows() (rows [][]string) {
	if w.Tenant != "" {
		rows = append(rows, []string{"tenant", w.Tenant})
	}
	if len(w.Tags) > 0 {
		rows = append(rows, []string{"tags", FormatTags(w.Tags)})
	}
	if w.Thick {
		rows = append(rows, []string{"space", "reserved (thick)"})
	}
	if w.Compression != "" {
		rows = append(rows, []string{"compression", w.Compression})
	}
	if w.Key != "" {
		rows = append(rows, []string{"encrypted", w.encryptionText()})
	}
	if q := w.Qos; q != nil {
		rows = append(rows, []string{"bounds", fmt.Sprintf("limit %d IOPS, %s/s, with bursts of %v; reservation %d IOPS, %s/s (0: none)", q.IOPS, ids.FormatSize(q.Bandwidth), burstOf(q), q.MinIOPS, ids.FormatSize(q.MinBandwidth))})
	}
	if r := w.Recovered; r != nil {
		rows = append(rows, []string{"recovered", fmt.Sprintf("%s by %s, report %s: %s", r.Time, r.Who, r.Token, r.Loss)})
	}
	if w.DataLoss != "" {
		rows = append(rows, []string{"possible data loss", "accepted " + w.DataLoss})
	}
	if w.Shrunk > 0 {
		rows = append(rows, []string{"shrunk from", fmt.Sprintf("%s; undo-shrink until %s", ids.FormatSize(w.Shrunk), w.UndoTill)})
	}
	return rows
}

// HolderText describes where a volume is attached.
func (w *Volume) HolderText() string {
	if w.Borrowed {
		return w.Holder + " (temporarily, for a command or maintenance)"
	}
	if w.Client != "" {
		return w.Holder + " (for " + w.Client + ")"
	}
	return units.Dash(w.Holder)
}

// Merge adds one host's report about the volume.
func (w *Volume) Merge(v *pb.Volume, st *pb.HostStatusReply) {
	for _, u := range st.Volumes {
		for i := range w.Members {
			if u.VolumeId == v.Id && w.Members[i].Host == st.Host {
				w.Members[i].LiveBytes = u.LiveBytes
			}
		}
	}
	for _, a := range st.Attachments {
		if a.VolumeId != v.Id || st.Host != v.HolderHost || a.Epoch < v.Epoch { // a host keeps listing a fenced attachment
			continue
		}
		w.URI, w.StallUs, w.attachment, w.full, w.fullOn = a.Uri, a.MaxWriteStallUs, a, a.FullWrites, a.FullOn
		w.lost = a.LostChunks
		w.errorCount, w.lastErrorAt, w.lastError = a.Errors, a.ErrorUnixNs, a.Error
		if a.Phase != pb.AttachmentStatus_SERVING || a.Problem != "" || a.Throttled {
			w.State = a.State
		}
		if a.Phase != pb.AttachmentStatus_SERVING {
			w.notServed(a.State)
		} else if a.FullWrites > 0 {
			w.notServed("writes wait for space on " + strings.Join(a.FullOn, ", "))
		}
		for _, r := range a.Replicas {
			for i := range w.Members {
				if w.Members[i].Store == fmt.Sprintf("%x", r.Store) {
					w.Members[i].State, w.Members[i].JoinedBytes = r.State, r.JoinedBytes
					w.Members[i].estimate(r)
				}
			}
		}
	}
}

// estimate computes the progress and remaining time of a resync.
func (m *Member) estimate(r *pb.ReplicaStatus) {
	m.Caught = (r.AllChunks - min(r.LeftChunks, r.AllChunks)) * 100 / max(r.AllChunks, 1)
	m.LeftMs = history.EstimateMs(r.LeftChunks, r.AllChunks, r.JoiningMs)
	if m.LeftMs > 0 {
		m.LeftBytes, m.Rate = history.Rest(r.JoinedBytes, r.LeftChunks, r.AllChunks), r.JoinedBytes*1000/r.JoiningMs
	}
}

// left formats the progress of a resync, or returns "" if there is no estimate.
func (m *Member) left() string {
	if m.LeftMs == 0 {
		return ""
	}
	return fmt.Sprintf(" (%d %%, %s/s, about %s and %v left)", m.Caught, ids.FormatSize(m.Rate), ids.FormatSize(m.LeftBytes), (time.Duration(m.LeftMs) * time.Millisecond).Round(time.Second))
}
