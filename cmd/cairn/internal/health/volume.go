package health

import (
	"fmt"
	"strings"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/history"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
)

// Layers fills in what a volume view says of snapshots and origin.
func (w *Volume) Layers(v *pb.Volume) {
	w.Snapshots = []string{}
	for _, l := range v.Layers {
		switch l.State {
		case pb.LayerState_LAYER_STATE_SNAPSHOT:
			w.Snapshots = append(w.Snapshots, l.Name)
		case pb.LayerState_LAYER_STATE_DELETED:
			w.Merging++
		}
	}
	if v.Origin != nil {
		w.Origin = &Origin{VolumeID: v.Origin.VolumeId, Layer: v.Origin.Layer, Parting: v.Parting}
	}
}

// NoteBad says of each copy how many of its blocks cannot be read now.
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
	ID        uint64   `json:"id"`
	Name      string   `json:"name"`
	SizeBytes uint64   `json:"sizeBytes"`
	Allocated uint64   `json:"allocatedBytes"` // of chunks that exist, one copy
	Replicas  uint32   `json:"replicas"`
	Wanted    uint32   `json:"replicasWanted,omitempty"` // it gets so many as soon as there is room
	Domain    string   `json:"failureDomain"`
	Epoch     uint32   `json:"epoch"`
	Revision  uint64   `json:"revision"`
	Holder    string   `json:"attachedOn,omitempty"`
	Borrowed  bool     `json:"borrowed,omitempty"` // attached for a command's work only: it is let go after that
	Client    string   `json:"client,omitempty"`   // who has it open from a machine that is no host
	Unleased  bool     `json:"unleased,omitempty"` // another host can serve that one without waiting for a lease
	Snapshots []string `json:"snapshots"`
	Origin    *Origin  `json:"origin,omitempty"` // of a clone
	Merging   int      `json:"layersToMerge"`    // of deleted snapshots
	State     string   `json:"state"`
	URI       string   `json:"uri,omitempty"`
	Created   string   `json:"created"`
	StallUs   uint64   `json:"maxWriteStallUs"` // longest a write has waited since the attach
	Members   []Member `json:"members"`

	// Of lists and `volume show`; absent for deleted volumes and in the results of commands.
	Health       string `json:"health,omitempty"`       // healthy, degraded, unavailable; Unknown
	HealthReason string `json:"healthReason,omitempty"` // why it is not healthy
	assessed     *pb.VolumeHealth

	Tenant   string            `json:"tenant,omitempty"`
	Tags     map[string]string `json:"tags,omitempty"`
	Thick    bool              `json:"thick"`
	Key      string            `json:"encryptedWith,omitempty"` // name of the key that wraps its own
	Qos      *QoS              `json:"qos,omitempty"`
	Deleted  string            `json:"deleted,omitempty"` // when
	PurgeAt  string            `json:"purgeAt,omitempty"` // when a deleted one goes for good
	Shrunk   uint64            `json:"shrunkFromBytes,omitempty"`
	UndoTill string            `json:"undoUntil,omitempty"`

	Keys           []KeyUse `json:"requiredKeys,omitempty"`         // every wrapping key that it, its snapshots or its origins need
	KeysUnverified bool     `json:"keysUnverified,omitempty"`       // Keys is yet to be compared with the headers
	Rekeying       bool     `json:"rekeying,omitempty"`             // a rekey has not rewritten every block yet
	PartlyPlain    bool     `json:"partlyUnencrypted,omitempty"`    // it has a key, and blocks from before that
	PlainSnapshots []string `json:"unencryptedSnapshots,omitempty"` // of an encrypted volume

	Recovered *Recovered `json:"recovered,omitempty"` // until `cairn volume trust`

	lost    uint64   `json:"-"`                // chunks without a copy in sync, as its gateway says
	erred   uint64   `json:"-"`                // its users' requests that were answered with an error
	erredAt int64    `json:"-"`                // the last of them, in Unix nanoseconds
	erredBy string   `json:"-"`                // and what it was
	serves  string   `json:"-"`                // what its gateway says it does; "": it was not asked
	full    uint64   `json:"-"`                // writes that wait for room
	fullOn  []string `json:"-"`                // on these hosts
	Closed  bool     `json:"closed,omitempty"` // it came out of a metadata backup: `cairn volume trust`
}

func (w *Volume) Admin(v *pb.Volume) {
	w.Tenant, w.Tags, w.Thick, w.Shrunk, w.Closed = v.Tenant, v.Tags, v.Thick, v.ShrunkFrom, v.RestoredUnixNs > 0
	w.noteKeys(v)
	w.Client, w.Unleased = v.Client, v.Unleased
	w.Health, w.HealthReason, w.assessed = v.Health.GetState(), v.Health.GetReason(), v.Health
	if q := v.Qos; q != nil {
		w.Qos = &QoS{q.IopsMax, q.BytesPerSecondMax, q.BurstMs, q.IopsMin, q.BytesPerSecondMin}
	}
	if v.DeletedUnixNs > 0 {
		w.Deleted, w.PurgeAt, w.State = units.Time(v.DeletedUnixNs), units.Time(v.PurgeUnixNs), "deleted"
	}
	if v.ShrunkFrom > 0 {
		w.UndoTill = units.Time(v.UndoUnixNs)
	}
	if r := v.Recovered; r != nil {
		w.Recovered = &Recovered{units.Time(r.UnixNs), r.Who, r.Token, r.Loss}
	}
	if w.Closed {
		w.State += ", closed"
	}
}

// AdminRows are what `show` says of it.
func (w *Volume) AdminRows() (rows [][]string) {
	if w.Tenant != "" {
		rows = append(rows, []string{"tenant", w.Tenant})
	}
	if len(w.Tags) > 0 {
		rows = append(rows, []string{"tags", FormatTags(w.Tags)})
	}
	if w.Thick {
		rows = append(rows, []string{"space", "set aside (thick)"})
	}
	if w.Key != "" {
		rows = append(rows, []string{"encrypted", w.encryptionText()})
	}
	if q := w.Qos; q != nil {
		rows = append(rows, []string{"bounds", fmt.Sprintf("at most %d IOPS, %s/s, with bursts of %v; at least %d IOPS, %s/s (0: none)", q.IOPS, ids.FormatSize(q.Bandwidth), burstOf(q), q.MinIOPS, ids.FormatSize(q.MinBandwidth))})
	}
	if r := w.Recovered; r != nil {
		rows = append(rows, []string{"recovered", fmt.Sprintf("%s by %s, report %s: %s", r.Time, r.Who, r.Token, r.Loss)})
	}
	if w.Shrunk > 0 {
		rows = append(rows, []string{"shrunk from", fmt.Sprintf("%s; undo-shrink until %s", ids.FormatSize(w.Shrunk), w.UndoTill)})
	}
	return rows
}

// HolderText is where a volume is attached, as people read it.
func (w *Volume) HolderText() string {
	if w.Borrowed {
		return w.Holder + " (for a command's work)"
	}
	if w.Client != "" {
		return w.Holder + " (for " + w.Client + ")"
	}
	return units.Dash(w.Holder)
}

// Merge adds what one host says of the volume.
func (w *Volume) Merge(v *pb.Volume, st *pb.HostStatusReply) {
	for _, u := range st.Volumes {
		for i := range w.Members {
			if u.VolumeId == v.Id && w.Members[i].Host == st.Host {
				w.Members[i].LiveBytes = u.LiveBytes
			}
		}
	}
	for _, a := range st.Attachments {
		if a.VolumeId != v.Id || st.Host != v.HolderHost {
			continue
		}
		w.URI, w.StallUs, w.serves, w.full, w.fullOn = a.Uri, a.MaxWriteStallUs, a.State, a.FullWrites, a.FullOn
		w.lost = a.LostChunks
		w.erred, w.erredAt, w.erredBy = a.Errors, a.ErrorUnixNs, a.Error
		if a.State != "serving" {
			w.State = a.State
		}
		if !strings.HasPrefix(a.State, "serving") {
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

// estimate says how far a copy is that catches up, and when it will have.
func (m *Member) estimate(r *pb.ReplicaStatus) {
	m.Caught = (r.AllChunks - min(r.LeftChunks, r.AllChunks)) * 100 / max(r.AllChunks, 1)
	m.LeftMs = history.EstimateMs(r.LeftChunks, r.AllChunks, r.JoiningMs)
	if m.LeftMs > 0 {
		m.LeftBytes, m.Rate = history.Rest(r.JoinedBytes, r.LeftChunks, r.AllChunks), r.JoinedBytes*1000/r.JoiningMs
	}
}

// left says when a copy will have caught up, if that is known.
func (m *Member) left() string {
	if m.LeftMs == 0 {
		return ""
	}
	return fmt.Sprintf(" (%d %%, %s/s, about %s and %v left)", m.Caught, ids.FormatSize(m.Rate), ids.FormatSize(m.LeftBytes), (time.Duration(m.LeftMs) * time.Millisecond).Round(time.Second))
}
