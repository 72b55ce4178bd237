package health

import (
	"fmt"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/pb"
)

// This file reports which wrapping keys volumes need, and problems with their encryption.

// KeyUse is a wrapping key that a volume needs.
type KeyUse struct {
	_ struct{} `doc:"an encryption key that a volume needs"`

	Name      string   `json:"name" doc:"name"`
	Volume    bool     `json:"volume,omitempty" doc:"whether the current data needs it"`
	Origin    bool     `json:"origin,omitempty" doc:"whether a clone needs it for the data of its origins"`
	Snapshots []string `json:"snapshots,omitempty" doc:"the snapshots that need it"`
}

// noteKeys lists every key that a volume, its snapshots and its origins need.
func (w *Volume) noteKeys(v *pb.Volume) {
	w.Key, w.Rekeying, w.PartlyPlain, w.KeysUnverified = v.WrappedBy, v.Rekeying, v.PartlyPlain, v.KeysUnverified
	w.Keys, w.PlainSnapshots, w.HeaderAuthenticated = nil, nil, len(v.KeyCheck) > 0
	w.tailNotRekeyed, w.wasPlain = v.TailNotRekeyed, v.WasPlain
	use := func(name string) *KeyUse {
		i := slices.IndexFunc(w.Keys, func(k KeyUse) bool { return k.Name == name })
		if i < 0 {
			i, w.Keys = len(w.Keys), append(w.Keys, KeyUse{Name: name})
		}
		return &w.Keys[i]
	}
	if v.WrappedBy != "" {
		for _, name := range append([]string{v.WrappedBy}, v.OtherKeys...) {
			use(name).Volume = true
		}
	}
	for _, name := range v.OriginKeys {
		use(name).Origin = true
	}
	for _, l := range v.Layers {
		if l.State != pb.LayerState_LAYER_STATE_SNAPSHOT {
			continue
		}
		for _, name := range l.Keys {
			k := use(name)
			k.Snapshots = append(k.Snapshots, l.Name)
		}
		if len(l.Keys) == 0 && v.WasPlain && !v.KeysUnverified {
			w.PlainSnapshots = append(w.PlainSnapshots, l.Name)
		}
	}
}

// encryptionText describes the encryption of a volume for `cairn volume show`.
func (w *Volume) encryptionText() string {
	parts := []string{"with a data key wrapped by key " + w.Key}
	switch {
	case w.PartlyPlain && w.Rekeying:
		parts[0] = "partly, " + parts[0] + "; older blocks are being encrypted"
	case w.PartlyPlain:
		parts[0] = fmt.Sprintf("partly, %s; `cairn volume rekey %s` encrypts the older blocks", parts[0], w.Name)
	case w.Rekeying:
		parts = append(parts, "a rekey is in progress")
	}
	switch {
	case w.tailNotRekeyed && w.wasPlain:
		parts = append(parts, "the part that a shrink cut off was not rekeyed, and may be unencrypted")
	case w.tailNotRekeyed:
		parts = append(parts, "the part that a shrink cut off was not rekeyed, and may have an older data key")
	}
	for _, k := range w.Keys {
		if k.Name != w.Key {
			parts = append(parts, fmt.Sprintf("also needs key %s (%s)", k.Name, k.users()))
		}
	}
	if w.Origin != nil && !slices.ContainsFunc(w.Keys, func(k KeyUse) bool { return k.Origin }) {
		parts = append(parts, "data inherited from its origin stays unencrypted until it is flattened")
	}
	if len(w.PlainSnapshots) > 0 {
		parts = append(parts, "unencrypted snapshots: "+units.Some(w.PlainSnapshots))
	}
	if w.KeysUnverified {
		parts = append(parts, "these names are not verified yet: do not retire any key")
	}
	if w.HeaderAuthenticated {
		return strings.Join(append(parts, "header authenticated"), "; ")
	}
	return strings.Join(append(parts, "header not authenticated yet"), "; ")
}

func (k *KeyUse) users() string {
	var by []string
	if k.Volume {
		by = append(by, "until its rekey is complete")
	}
	if k.Origin {
		by = append(by, "for its origin")
	}
	if len(k.Snapshots) > 0 {
		by = append(by, "for snapshots: "+units.Some(k.Snapshots))
	}
	return strings.Join(by, ", ")
}

// encryptionHealth finds volumes with blocks that do not have their newest key.
func encryptionHealth(w *Cluster) (out []Finding) {
	for _, v := range w.Volumes {
		switch {
		case v.Rekeying:
			out = append(out, Finding{Severity: Notice, What: fmt.Sprintf("the rekey of volume %s is not complete", v.Name),
				Means: "some of its blocks still have an older key, or none",
				Next:  fmt.Sprintf("it continues automatically; if it does not finish, `cairn volume rekey %s` reports why", v.Name)})
		case v.PartlyPlain:
			out = append(out, Finding{Severity: Notice, What: fmt.Sprintf("volume %s is only partly encrypted", v.Name),
				Means: "blocks from before its encryption are stored in clear",
				Next:  fmt.Sprintf("`cairn volume rekey %s` encrypts them", v.Name)})
		}
	}
	return out
}
