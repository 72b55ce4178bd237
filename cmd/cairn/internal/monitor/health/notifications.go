package health

import (
	"fmt"
	"maps"
	"slices"

	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
)

// notificationHealth reports the targets that do not receive their messages, or would not from some node.
func notificationHealth(w *Cluster) (out []Finding) {
	lacking := map[string][]string{}
	for _, m := range w.Meta {
		for _, d := range m.Deliveries {
			if d.Undecryptable {
				lacking[d.Target] = append(lacking[d.Target], m.Name)
			} else if m.Leader && d.FailingUnixNs != 0 {
				out = append(out, Finding{Code: "notify-failed", Severity: Warning, Subject: d.Target, Since: units.Time(d.FailingUnixNs),
					What: fmt.Sprintf("notifications to %s fail: %s", d.Target, d.Error), Means: "its recipients do not learn of problems",
					Next: fmt.Sprintf("repair the server, or correct the settings with `cairn notify set %s`, and then run `cairn notify test %[1]s`; delivery is retried every 5 minutes", d.Target)})
			} else if m.Leader && d.Error != "" { // with another subject, so that the remaining recipients are told
				out = append(out, Finding{Code: "notify-failed", Severity: Warning, Subject: d.Target + "/recipients",
					What: fmt.Sprintf("notifications to %s fail in part: %s", d.Target, d.Error), Means: "the rejected recipients do not learn of problems",
					Next: fmt.Sprintf("repair their mailboxes, or correct the addresses with `cairn notify set %s --to ADDRESSES`, and then run `cairn notify test %[1]s`", d.Target)})
			}
		}
	}
	for _, target := range slices.Sorted(maps.Keys(lacking)) {
		out = append(out, Finding{Code: "notify-key-missing", Severity: Warning, Subject: target,
			What: fmt.Sprintf("the secrets of notification target %s cannot be decrypted on %s", target, units.Some(lacking[target])), Means: "it receives no messages from there",
			Next: "metadata nodes copy the key from each other; if none has it, as after a restore on new machines, give the password, URL or token again with `cairn notify set " + target + "`"})
	}
	return out
}
