// Package etag identifies an object together with its settings, so that a change can name the version
// that its author saw. It only computes tags: package admin reads the objects, and compares.
package etag

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/cairnstore/cairn/proto/pb"
)

// VolumeContent lists the fields of a volume that its writes change.
const VolumeContent = "revision members chunk_count empty_runs charge_sequence metered health comparison layers top last_layer history key_check "

// volatile lists, for each message, the fields that change in normal operation. A new field therefore
// counts as a setting, and can at worst cause a needless report of a change.
var volatile = map[protoreflect.Name][]string{
	"Volume": strings.Fields(VolumeContent + "epoch holder_host holder_session attached_unix_ns attached_clock_ns maintenance borrowed moved " +
		"writer_host writer_epoch client unleased stand_in unflushed_lost_epoch"),
	"Layer":            strings.Fields("has_parent parent"),
	"VM":               strings.Fields("revision id host queue host_epoch next_epoch overhead_bytes start_pending stop_pending"),
	"ProtectionPolicy": strings.Fields("revision changed_clock_ns"),
	"Repository":       strings.Fields("revision swept_unix_ns swept_clock_ns sharing_tasks"),
	"Host":             strings.Fields("epoch lost key"),
	"Store":            strings.Fields("life disk"),
	"Tenant":           strings.Fields("logical_bytes physical_bytes volumes deleted_bytes snapshots vms stored_bytes"),
}

// Of returns the tag of a metadata record.
func Of(record proto.Message) string {
	tag, _ := Hash(Settings(record)) // records hold nothing that JSON lacks
	return tag
}

// Settings returns a shallow copy of a record, which may be nil, without its volatile fields.
func Settings(record proto.Message) proto.Message {
	from := record.ProtoReflect()
	to, skip := from.New(), volatile[from.Descriptor().Name()]
	for field, value := range from.Range {
		if !slices.Contains(skip, string(field.Name())) {
			to.Set(field, value)
		}
	}
	return to.Interface()
}

// HostSettings is Settings for a host, which may be nil. Its stores tell it from another one of that name.
func HostSettings(h *pb.HostState) []proto.Message {
	all := []proto.Message{Settings(h.GetHost())}
	for _, st := range h.GetStores() {
		all = append(all, Settings(st.Store))
	}
	return all
}

// Hash returns the tag of any settings.
func Hash(settings any) (string, error) {
	text, err := json.Marshal(settings)
	sum := sha256.Sum256(text)
	return hex.EncodeToString(sum[:16]), err
}
