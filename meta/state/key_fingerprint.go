package state

import (
	"maps"
	"slices"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// This file decides which encryption key is the cluster's. Each host reports a fingerprint of each
// of its keys (Host.Wraps), and the cluster records one fingerprint per key name:
//
//   - The first host that reports a name decides. While no volume uses the name, the record follows
//     a key that is replaced on all hosts.
//   - A cluster from before state version 7 records the fingerprint that a majority of the hosts
//     with that name report. Without a majority the name is disputed until the hosts agree.
//   - AdoptKey sets the record manually.
//
// A host with a different key may not wrap with it. It may still unwrap, because a volume that is
// older than the record may depend on its key.

// disputed is stored in place of the fingerprint of a disputed name.
const disputed = "?"

const fingerprintPrefix = "fingerprint/"

func fingerprintKey(name string) []byte { return key(tMeta, fingerprintPrefix, name) }

// Fingerprints maps the names of the cluster's encryption keys to their fingerprints. A disputed
// name maps to "".
type Fingerprints map[string]string

// RecordedFingerprints returns the cluster's records.
func RecordedFingerprints(kv KV) Fingerprints {
	out, prefix := Fingerprints{}, fingerprintKey("")
	kv.Scan(prefix, nil, func(k, v []byte) bool {
		name := string(k[len(prefix):])
		if out[name] = string(v); out[name] == disputed {
			out[name] = ""
		}
		return true
	})
	return out
}

// FingerprintsOf returns the fingerprints in the reply to a hosts query. For a cluster that has no
// records yet, it returns what the migration will record.
func FingerprintsOf(rep *pb.QueryReply) Fingerprints {
	if len(rep.KeyFingerprints) > 0 {
		return rep.KeyFingerprints
	}
	hosts := make([]*pb.Host, len(rep.Hosts))
	for i, h := range rep.Hosts {
		hosts[i] = h.Host
	}
	return majorities(hosts)
}

// CheckWrap refuses a host's key, given by name and fingerprint, that is not the cluster's.
func (f Fingerprints) CheckWrap(host, name, fingerprint string) error {
	switch want, known := f[name]; {
	case !known || want == fingerprint:
		return nil
	case want == "":
		return status.Errorf(status.Conflict, "the hosts have different keys named %s, and none has a majority: `cairn key ls` shows them, and `cairn key adopt %s --host HOST` chooses one", name, name)
	default:
		return status.Errorf(status.Conflict, "key %s of host %s is not the cluster's (fingerprint %s, not %s): use another host; `cairn status` "+
			"explains how to replace the key safely", name, host, fingerprint, want)
	}
}

// votes counts the hosts that have the named key, by fingerprint.
func votes(hosts []*pb.Host, name string) (byFingerprint map[string]int, total int) {
	byFingerprint = map[string]int{}
	for _, h := range hosts {
		if f := h.Wraps[name]; f != "" {
			byFingerprint[f]++
			total++
		}
	}
	return byFingerprint, total
}

// majorities returns, for each name, the fingerprint that more than half of its hosts report.
func majorities(hosts []*pb.Host) Fingerprints {
	out := Fingerprints{}
	for _, h := range hosts {
		for name := range h.Wraps {
			if _, done := out[name]; done {
				continue
			}
			out[name] = ""
			count, total := votes(hosts, name)
			for f, n := range count {
				if 2*n > total {
					out[name] = f
				}
			}
		}
	}
	return out
}

// migrateFingerprints creates the initial records.
func (a *apply) migrateFingerprints() {
	found := majorities(Hosts(a.kv))
	for _, name := range slices.Sorted(maps.Keys(found)) {
		if found[name] == "" {
			found[name] = disputed
		}
		a.kv.Set(fingerprintKey(name), []byte(found[name]))
	}
	a.markWrongKeys()
}

// noteFingerprints updates the records after a host has registered.
func (a *apply) noteFingerprints(h *pb.Host) {
	if FormatOf(a.kv) < 7 {
		return
	}
	changed := false
	for _, name := range slices.Sorted(maps.Keys(h.Wraps)) {
		has, recorded := h.Wraps[name], string(a.kv.Get(fingerprintKey(name)))
		if has != "" && has != recorded && (recorded == "" || a.followsHosts(name, recorded)) {
			a.kv.Set(fingerprintKey(name), []byte(has))
			changed = true
		}
	}
	if changed {
		a.markWrongKeys()
	} else {
		a.markWrongKeysOf(h, RecordedFingerprints(a.kv))
	}
}

// followsHosts reports whether a record should be replaced by what the hosts report. A single host
// cannot end a dispute, because another host's key file may be missing only briefly.
func (a *apply) followsHosts(name, recorded string) bool {
	count, total := votes(Hosts(a.kv), name)
	if recorded == disputed {
		return len(count) == 1 && total > 1
	}
	return len(count) == 1 && !keyInUse(a.kv, name)
}

// keyInUse reports whether a repository or any volume, including a deleted one, needs the named key.
// O(volumes).
func keyInUse(kv KV, name string) bool {
	if repositoryThat(kv, func(r *pb.Repository) bool { return r.WrappedBy == name }) != nil {
		return true
	}
	return slices.ContainsFunc(all[pb.Volume](kv, key(tVolume), nil, 0), func(v *pb.Volume) bool {
		return slices.Contains(keysOf(kv, v), name) || slices.ContainsFunc(v.Layers, func(l *pb.Layer) bool {
			return l.State == pb.LayerState_LAYER_STATE_SNAPSHOT && slices.Contains(l.Keys, name)
		})
	})
}

// markWrongKeys brings Host.WrongKeys of all hosts up to date.
func (a *apply) markWrongKeys() {
	records := RecordedFingerprints(a.kv)
	for _, h := range Hosts(a.kv) {
		a.markWrongKeysOf(h, records)
	}
}

func (a *apply) markWrongKeysOf(h *pb.Host, records Fingerprints) {
	var wrong []string
	for _, name := range slices.Sorted(maps.Keys(h.Wraps)) {
		if want := records[name]; want != "" && want != h.Wraps[name] {
			wrong = append(wrong, name)
		}
	}
	if !slices.Equal(wrong, h.WrongKeys) {
		h.WrongKeys = wrong
		put(a.kv, key(tHost, h.Name), h)
	}
}

// adoptKey makes a host's key the cluster's.
func (a *apply) adoptKey(op *pb.AdoptKey) (*pb.Result, error) {
	h := HostByName(a.kv, op.Host)
	if h == nil {
		return nil, status.Errorf(status.NotFound, "there is no host %q: `cairn host ls` lists them", op.Host)
	}
	has := h.Wraps[op.Name]
	if has == "" {
		return nil, status.Errorf(status.NotFound, "host %s has no usable key %q: `cairn key ls` lists the keys", op.Host, op.Name)
	}
	if has != string(a.kv.Get(fingerprintKey(op.Name))) {
		a.kv.Set(fingerprintKey(op.Name), []byte(has))
		a.markWrongKeys()
		a.event("the cluster's key %s is now that of host %s, fingerprint %s", op.Name, h.Name, has)
	}
	return &pb.Result{}, nil
}

// checkSomeHostWraps returns an error if no host may wrap with the named key.
func (a *apply) checkSomeHostWraps(name string) (err error) {
	records := RecordedFingerprints(a.kv)
	for _, h := range Hosts(a.kv) {
		if has := h.Wraps[name]; has != "" {
			if err = records.CheckWrap(h.Name, name, has); err == nil {
				break
			}
		}
	}
	return err
}

// checkFingerprints refuses to attach a volume on a host whose key is not the cluster's, if that
// host would wrap the volume's first data key or take the volume over from another host. In all
// other cases the host finds out itself whether its key opens the volume.
func (a *apply) checkFingerprints(v *pb.Volume, h *pb.Host, need []string) error {
	for _, name := range need {
		wraps := name == v.WrappedBy && ChunkAt(a.kv, v.Id, uint32(ids.HeaderChunk)) == nil
		takes := slices.Contains(h.WrongKeys, name) && v.HolderSession != "" && !v.Maintenance && v.HolderHost != h.Name
		if !wraps && !takes {
			continue
		}
		if err := RecordedFingerprints(a.kv).CheckWrap(h.Name, name, h.Wraps[name]); err != nil {
			return status.Errorf(status.Permission, "volume %s is encrypted, and %w", v.Name, err)
		}
	}
	return nil
}
