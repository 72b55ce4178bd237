// This file reports the damaged backups in registered repositories, with or without a policy.

package health

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
)

// DamagedBackups describes the damaged backups of a volume, a VM or the metadata in one repository.
type DamagedBackups struct {
	_ struct{} `doc:"the damaged backups of a volume, a VM or the metadata in one repository"`

	Repository string `json:"repository" doc:"name of the registered repository"`
	Kind       string `json:"kind" doc:"volume, vm or metadata"`
	Name       string `json:"name" doc:"name under which the repository lists them"`
	Count      uint32 `json:"count" doc:"number of damaged backups"`
	Newest     string `json:"newest" doc:"newest damaged backup, as NAME@ID"`
	Why        string `json:"why" doc:"what is wrong with that backup"`
	Replaced   bool   `json:"replaced" doc:"whether a newer backup is good"`
}

func viewDamage(repositories []*pb.RepositoryCondition) (out []DamagedBackups) {
	for _, c := range repositories {
		for _, d := range c.Damage {
			name, kind := cmp.Or(d.Vm, d.Name), "volume"
			if d.Vm != "" {
				kind = "vm"
			} else if d.Metadata {
				kind = "metadata"
			}
			out = append(out, DamagedBackups{Repository: c.Repository, Kind: kind, Name: name, Count: d.Count, Newest: name + "@" + d.Id, Why: d.Why, Replaced: d.Replaced})
		}
	}
	return out
}

// repairs reports whether a policy is about to replace the backups. Its own finding says so.
func (w *Protection) repairs(d DamagedBackups) bool {
	return slices.ContainsFunc(w.Policies, func(p Policy) bool {
		return p.Repository == d.Repository && slices.ContainsFunc(p.Subjects, func(s Subject) bool {
			return s.NeedsFull && s.Selected && s.Kind == d.Kind && (s.Name == d.Name || s.Kind == "metadata")
		})
	})
}

// damageFindings has at most two findings for a repository: for the newest backups, and for older ones.
// The metadata lists them in that order.
func (w *Protection) damageFindings() (out []Finding) {
	for rest := slices.DeleteFunc(slices.Clone(w.Damaged), w.repairs); len(rest) > 0; {
		d, count := rest[0], 0
		var labels []string
		for ; len(rest) > 0 && rest[0].Repository == d.Repository && rest[0].Replaced == d.Replaced; rest = rest[1:] {
			labels, count = append(labels, Subject{Kind: rest[0].Kind, Name: rest[0].Name}.Label()), count+int(rest[0].Count)
		}
		f := d.finding(units.Count(count, "damaged backup") + " of " + units.Some(labels))
		f.Affected = labels
		out = append(out, f)
	}
	return out
}

// finding describes several backups, with d as the example.
func (d DamagedBackups) finding(backups string) Finding {
	command := "cairn backup"
	if d.Kind == "vm" {
		command = "cairn vm backup"
	}
	what := fmt.Sprintf("repository %s has %s; %s: %s", d.Repository, backups, d.Newest, d.Why)
	remove := fmt.Sprintf("`%s rm %s %s`", command, d.Repository, ids.ShellWord(d.Newest))
	if d.Replaced {
		return Finding{Severity: Notice, What: what, Means: "newer backups are good, but these can be restored only in part",
			Next: "check the repository's storage; a policy's backups expire as usual, and you can delete any with " + remove}
	}
	create := fmt.Sprintf("`%s create %s %s`", command, ids.ShellWord(d.Name), d.Repository)
	if d.Kind == "metadata" {
		create = "a policy that has --metadata"
	}
	return Finding{Code: "backup-damaged", Subject: d.Repository, Severity: Critical, What: what, Means: "the newest backup cannot be restored completely",
		Next: "check the repository's storage, and make a new backup with " + create + "; if the original is gone, restore what is left with --salvage, then run " + remove}
}
