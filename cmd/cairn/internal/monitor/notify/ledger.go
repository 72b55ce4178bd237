// This file records what the targets have been told, in a form that nodes can merge in any order.

package notify

import (
	"cmp"
	"maps"
	"slices"
	"time"
)

// maxResolved limits the resolved problems that a Record remembers.
const maxResolved = 200

// Ledger has a Record for each target's id.
type Ledger map[uint64]Record

// Record is what one target has been told. Its methods return changed copies.
type Record struct {
	Problems map[string]Told `json:"problems,omitempty"`
	Horizon  int64           `json:"horizon,omitempty"` // the version of the newest resolved problem that was dropped
	Attempt  Attempt         `json:"attempt"`
}

// Told is the last news of a problem.
type Told struct {
	Version int64  `json:"version"`         // the time in Unix nanoseconds, or more if a clock was ahead
	Level   string `json:"level,omitempty"` // "" once it is resolved
	Weight  int    `json:"weight,omitempty"`
	What    string `json:"what,omitempty"`
	Object  string `json:"object,omitempty"`
	Flaps   int    `json:"flaps,omitempty"` // how often in a row it has returned soon after its all-clear

	Affected []uint32 `json:"affected,omitempty"` // the lowest checksums of the names, in order
	Eased    int64    `json:"eased,omitempty"`    // when it improved, if it has since the last message
	Relapses int      `json:"relapses,omitempty"` // how often in a row it has worsened soon after that
}

// Attempt is the outcome of the last delivery. Times are in Unix nanoseconds.
type Attempt struct {
	Version int64  `json:"version"`
	Sent    int64  `json:"sent,omitempty"`
	Failing int64  `json:"failing,omitempty"` // since when
	Error   string `json:"error,omitempty"`   // without Failing, that of a PartialError

	Deferral *Deferral `json:"deferral,omitempty"`
}

// Tested returns r after a test message has reached all recipients.
func (r Record) Tested() Record {
	if r.Attempt.Failing == 0 && r.Attempt.Error != "" {
		r.Attempt.Version, r.Attempt.Error = r.Attempt.Version+1, ""
	}
	return r
}

// Merge returns the newest news of both records.
func (r Record) Merge(other Record) Record {
	out := Record{Problems: map[string]Told{}, Horizon: max(r.Horizon, other.Horizon), Attempt: r.Attempt}
	if other.Attempt.Version > r.Attempt.Version {
		out.Attempt = other.Attempt
	}
	for _, pair := range [][2]Record{{r, other}, {other, r}} {
		for key, t := range pair[0].Problems {
			if _, both := pair[1].Problems[key]; (both || t.Version > pair[1].Horizon) && t.Version > out.Problems[key].Version {
				out.Problems[key] = t
			}
		}
	}
	resolved := slices.DeleteFunc(slices.Collect(maps.Keys(out.Problems)), func(key string) bool { return out.Problems[key].Level != "" })
	slices.SortFunc(resolved, func(a, b string) int { return cmp.Compare(out.Problems[b].Version, out.Problems[a].Version) })
	for _, key := range resolved[min(len(resolved), maxResolved):] {
		out.Horizon = max(out.Horizon, out.Problems[key].Version)
		delete(out.Problems, key)
	}
	return out
}

// open returns the keys of the problems that await their all-clear.
func (r Record) open() []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(r.Problems)), func(key string) bool { return r.Problems[key].Level == "" })
}

// with returns r with newer entries.
func (r Record) with(changes map[string]Told, now time.Time) Record {
	newer := Record{Problems: map[string]Told{}}
	for key, t := range changes {
		t.Version = max(now.UnixNano(), r.Problems[key].Version+1, r.Horizon+1)
		newer.Problems[key] = t
	}
	return r.Merge(newer)
}
