// This file reports faults that daemons work around. Guests do not notice them, so nobody would otherwise remove the cause.

package health

import (
	"fmt"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/pb"
)

// The kinds of a host's reports of a store that its volumes avoid reading. Their name is the store's ID.
const (
	SlowDisk = "slow-disk"
	SlowPath = "slow-path"
)

const removeCause = "remove the cause; cairn retries automatically"

// workarounds has a finding for each kind of report. $name and $daemon stand for the report's name and its sender.
var workarounds = map[string]Finding{
	"garbage": {Severity: Notice, What: "$daemon cannot collect the garbage of store $name", Means: "deleted data keeps its space", Next: removeCause},
	"rescue-record": {Severity: Notice, What: "$daemon cannot update the record of volume $name on its stores",
		Means: "`cairn store rescue` may find an outdated description of the volume", Next: removeCause},
	"key-report": {Severity: Notice, What: "$daemon cannot register its current encryption keys",
		Means: "encrypted volumes may be sent to a host that lacks their key", Next: removeCause},
	"flatten": {Severity: Notice, What: "$daemon cannot flatten clone $name", Means: "the clone keeps depending on another tenant's volume", Next: removeCause},
	"tpm": {Severity: Notice, What: "$daemon cannot save the TPM state of VM $name",
		Means: "if the VM starts on another host, its TPM has an older state", Next: removeCause},
	"blocks-forged": {Severity: Notice, What: "blocks of volume $name failed authentication on $daemon in the last day", Means: "reads used another replica, or failed",
		Next: "find out who can write to the stores that `cairn volume show $name` lists"},
	"blocks-repaired": {Severity: Info, What: "$daemon repaired blocks of volume $name in the last day", Means: "they were copied from another replica",
		Next: "`cairn events` or the hosts' kernel logs may name the disk; replace it if this recurs"},
	"checksums": {Severity: Info, What: "store $name on $daemon read blocks with a wrong checksum in the last day", Means: "they were read again, or from another replica",
		Next: "run `cairn store scrub $name --wait`; replace the disk if this recurs"},
	"staging": {Severity: Info, What: "store $name on $daemon has no staging area", Means: "it is as safe, but each write waits for its disk",
		Next: "make room in /dev/shm, and restart the host's process"},
	"unsaved": {Severity: Notice, What: "$daemon cannot save $name", Means: "it goes on, but may lack that after a restart", Next: "free space on its system disk, or repair it"},
	"trust-list": {Severity: Notice, What: "$daemon cannot save its trust list", Means: "after a restart, it has an older one until it reaches the metadata service",
		Next: "free space on its system disk, or repair it; cairn retries every hour"},
	"machine-key": {Severity: Notice, What: "$daemon cannot rotate its key", Means: "it keeps using the old one", Next: "remove the cause; cairn retries every hour"},
	"block-device": {Severity: Info, What: "block devices on $daemon had trouble in the last day", Means: "their requests waited, or were sent again",
		Next: "if this recurs, look for nbd in that machine's kernel log"},
	"bird": {Severity: Info, What: "$daemon restarted BIRD in the last day", Means: "its routes did not change meanwhile", Next: "if this recurs, look for `BIRD output` in the host's log"},
	"metadata-repaired": {Severity: Info, What: "$daemon repaired its data in the last day", Means: "it used an intact copy",
		Next: "look at the machine's kernel log; replace its disk or memory if this recurs"},
	"metadata-upkeep": {Severity: Notice, What: "$daemon cannot $name", Means: "it still serves, but the fault may stop it later", Next: removeCause},
	"console-certificate": {Severity: Notice, What: "$daemon cannot load the console's certificate", Means: "an earlier one stays in use",
		Next: "replace the files that http_cert and http_key name with a matching pair"},
}

func workaroundHealth(w *Cluster) (out []Finding) {
	for _, h := range w.Hosts {
		out = append(out, workaroundsOf("host "+h.Name, "hosts/"+h.Name, h.Retries)...)
	}
	for _, m := range w.Meta {
		out = append(out, workaroundsOf("metadata node "+m.Name, "meta/"+m.Name, m.Retries)...)
	}
	return out
}

// workaroundsOf returns one finding for each kind of a daemon's reports, because a sick disk affects many volumes.
func workaroundsOf(daemon, object string, reports []*pb.Retry) (out []Finding) {
	first, others := map[string]int{}, map[int][]string{}
	for _, r := range reports {
		if i, again := first[r.Kind]; again {
			others[i] = append(others[i], r.Name)
		} else if f, known := workarounds[r.Kind]; known {
			fill := strings.NewReplacer("$name", r.Name, "$daemon", daemon).Replace
			f.What, f.Next, f.Object, f.Subject = fill(f.What)+": "+r.Why, fill(f.Next), object, r.Kind
			if r.SinceUnixNs != 0 {
				f.Since = units.Time(r.SinceUnixNs)
			}
			first[r.Kind], out = len(out), append(out, f)
		}
	}
	for i, names := range others {
		out[i].What += "; likewise " + units.Some(names)
	}
	return out
}

// isWorkaround reports whether a kind of report is described in this file.
func isWorkaround(kind string) bool {
	_, known := workarounds[kind]
	return known || kind == SlowDisk || kind == SlowPath
}

// avoiders returns the hosts that have a kind of report about a store, and the oldest of those reports.
func (w *Cluster) avoiders(kind string, s Store) (hosts []string, oldest *pb.Retry) {
	for _, h := range w.Hosts {
		if i := slices.IndexFunc(h.Retries, func(r *pb.Retry) bool { return r.Kind == kind && r.Name == s.ID }); i >= 0 {
			if hosts = append(hosts, h.Name); oldest == nil || h.Retries[i].SinceUnixNs < oldest.SinceUnixNs {
				oldest = h.Retries[i]
			}
		}
	}
	return hosts, oldest
}

// slowReadHealth reports a store that works, but that reads avoid.
func slowReadHealth(w *Cluster, s Store) []Finding {
	const means = " read other replicas, but wait for this one when they try it again, or if it is the last"
	if hosts, r := w.avoiders(SlowDisk, s); r != nil {
		return []Finding{{Code: "store-slow", Severity: Warning, What: fmt.Sprintf("store %s on host %s is slow: %s%s", s.ID[:8], s.Host, r.Why, s.on()),
			Since: units.Time(r.SinceUnixNs), Means: "volumes on " + units.Some(hosts) + means, Cause: "stores/" + s.ID, Next: slowDiskAdvice(s)}}
	}
	if hosts, r := w.avoiders(SlowPath, s); r != nil {
		return []Finding{{Severity: Notice, What: fmt.Sprintf("the network to store %s on host %s is slow: %s", s.ID[:8], s.Host, r.Why),
			Since: units.Time(r.SinceUnixNs), Means: "volumes on " + units.Some(hosts) + means, Next: "look for a congested or faulty link with `cairn net show`"}}
	}
	return nil
}
