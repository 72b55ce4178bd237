package health

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
)

// keyHealth reports hosts that could not take over an encrypted volume, because they lack its key
// or have a different key of the same name.
func keyHealth(w *Cluster) (out []Finding) {
	used := map[string][]string{}
	for _, v := range w.Volumes {
		if v.Key != "" {
			used[v.Key] = append(used[v.Key], v.Name)
		}
		for _, k := range v.Keys {
			if k.Name != v.Key {
				used[k.Name] = append(used[k.Name], v.Name)
			}
		}
	}
	names := slices.Collect(maps.Keys(used))
	for _, h := range w.Hosts {
		names = slices.AppendSeq(names, maps.Keys(h.Keys))
	}
	slices.Sort(names)
	for _, key := range slices.Compact(names) {
		out = append(out, keyFindings(w, key, used[key])...)
	}
	for _, h := range w.Hosts {
		for _, t := range h.KeyTroubles {
			f := Finding{Code: "key-service-failed", Source: "hosts/" + h.Name, Subject: t.Key, Severity: Warning, What: fmt.Sprintf("host %s cannot use %s", h.Name, t.Why), Since: t.Since,
				Means: "volumes whose keys it has not unwrapped before cannot be served there: " + cmp.Or(units.Some(used[t.Key]), "none yet"), Next: "the host retries its key service every minute"}
			if h.Keys[t.Key] == "" { // a key service is always listed
				f.Code, f.Severity, f.What = "key-file-unusable", severityIfUsed(used[t.Key]), fmt.Sprintf("host %s: %s", h.Name, t.Why)
				f.Means, f.Next = keyMeans(t.Key, used[t.Key]), "restore the file from another host or from your backup; the host picks it up without a restart"
			}
			out = append(out, f)
		}
	}
	return append(out, encryptionHealth(w)...)
}

// keyFindings compares the keys that the hosts have under one name.
func keyFindings(w *Cluster, key string, volumes []string) (out []Finding) {
	var without, wrong, right []string
	hosts, kinds := w.Hosts, map[string][]string{}
	for _, h := range hosts {
		switch fingerprint := h.Keys[key]; {
		case slices.Contains(h.WrongKeys, key):
			wrong = append(wrong, h.Name)
		case fingerprint != "":
			right, kinds[fingerprint] = append(right, h.Name), append(kinds[fingerprint], h.Name)
		case !slices.ContainsFunc(h.KeyTroubles, func(t KeyTrouble) bool { return t.Key == key }):
			without = append(without, h.Name)
		}
	}
	const keep = "Do not overwrite or delete a key file: volumes may need it. "
	const replace = "rename the file, add its new name to old_files of that [[key]], copy the cluster's key from %s to the old path, and restart the host"
	if len(wrong) > 0 {
		out = append(out, Finding{Code: "key-wrong", Subject: key, Affected: wrong, Severity: severityIfUsed(volumes), What: fmt.Sprintf("key %s on %s is not the cluster's", key, units.Some(wrong)), Means: keyMeans(key, volumes),
			Next: fmt.Sprintf(keep+"There, "+replace+". If that key is the right one, run `cairn key adopt %s --host %s` instead", cmp.Or(units.Some(right[:min(1, len(right))]), "your copy"), key, wrong[0])})
	}
	if len(kinds) > 1 {
		var who []string
		for _, fingerprint := range slices.Sorted(maps.Keys(kinds)) {
			who = append(who, "one on "+units.Some(kinds[fingerprint]))
		}
		out = append(out, Finding{Code: "keys-differ", Subject: key, Severity: severityIfUsed(volumes), What: fmt.Sprintf("there are %d different keys named %s: %s", len(kinds), key, strings.Join(who, "; ")), Means: keyMeans(key, volumes),
			Next: fmt.Sprintf(keep+"Choose the cluster's key with `cairn key adopt %s --host HOST`. On the other hosts, "+replace, key, "that host")})
	}
	if len(volumes) > 0 && noLivingHostHas(hosts, key) {
		next := "add it to the hosts' configuration as a [[key]], and restart them"
		if len(right) > 0 {
			next = "start " + units.Some(right) + ", or add the key to the other hosts' configuration as a [[key]] and restart them"
		}
		out = append(out, Finding{Code: "key-unavailable", Subject: key, Severity: Critical, What: fmt.Sprintf("no host that is up has key %s", key),
			Means: "these volumes, or their snapshots or origins, cannot be read: " + units.Some(volumes), Next: next})
	} else if len(without) > 0 && len(volumes) > 0 {
		out = append(out, Finding{Severity: Notice, What: fmt.Sprintf("key %s is not on %s", key, units.Some(without)), Means: keyMeans(key, volumes),
			Next: "add it to their configuration as a [[key]], and restart them"})
	}
	return out
}

// noLivingHostHas reports whether hosts are up, and all of them lack a key.
func noLivingHostHas(hosts []Host, key string) bool {
	return slices.ContainsFunc(hosts, func(h Host) bool { return h.Up }) &&
		!slices.ContainsFunc(hosts, func(h Host) bool { return h.Up && h.Keys[key] != "" })
}

func severityIfUsed(volumes []string) string {
	if len(volumes) == 0 {
		return Notice
	}
	return Warning
}

func keyMeans(key string, volumes []string) string {
	if len(volumes) == 0 {
		return fmt.Sprintf("no volume uses key %s yet; one that does could not be served everywhere", key)
	}
	return "these volumes cannot fail over to every host: " + units.Some(volumes)
}

// KeyTrouble is an encryption key that a host cannot use.
type KeyTrouble struct {
	_ struct{} `doc:"an encryption key that a host cannot use"`

	Key   string `json:"key" doc:"name of the key"`
	Why   string `json:"why" doc:"the reason"`
	Since string `json:"since" doc:"when it began"`
}
