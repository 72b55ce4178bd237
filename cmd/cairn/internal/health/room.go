package health

import (
	"fmt"
	"strings"
	"time"

	"github.com/cairnstore/cairn/chunk/store"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/ids"
)

// roomHealth tells of a store that gets short of room.
func roomHealth(h Host, s Store, watched time.Duration) []Finding {
	left, percent := s.left()
	sev := level(percent)
	if sev == "" {
		return nil
	}
	f := Finding{Severity: sev, What: fmt.Sprintf("store %s on host %s is %d %% full: %s left for new data", s.ID[:8], h.Name, percent, ids.FormatSize(left)),
		Means: "with nothing left, writes to new places of its volumes fail (ENOSPC), or go on without the copy there; what is there can be read, written over and removed",
		Next:  whenFull(left, s.FillRate, watched)}
	if s.Room == nil {
		f.Next += comesBack(s.Used, s.Live, s.Capacity)
	}
	switch {
	case s.noRoom():
		f.What += strings.TrimPrefix(s.State, store.NoRoom)
	case s.below:
		f.What += ", of the file system under it"
	}
	if s.below {
		f.Next += "; make room in that file system, or add a store on another one"
	} else {
		f.Next += "; add a store or a host, or trim or remove data: `cairn df` says who has the room"
	}
	return []Finding{f}
}

// comesBack says how much of what is in use holds nothing any more, if it is worth a
// word.
func comesBack(used, live, capacity uint64) string {
	if used < live || used-live < capacity/20 {
		return ""
	}
	return fmt.Sprintf("; %s of it was overwritten or removed, and comes back by compaction", ids.FormatSize(used-live))
}

// purgeLate is for how long housekeeping may put off what is due.
const purgeLate = time.Hour

func spaceHealth(w *Cluster) (out []Finding) {
	if w.Late > purgeLate {
		out = append(out, Finding{Severity: Warning, What: fmt.Sprintf("a deleted or shrunk volume was to be gone %v ago, and is not", w.Late.Round(time.Minute)),
			Means: "the space it has is not free; the metadata leader has no room on its disk, or the metadata nodes' clocks differ and one runs an old program",
			Next:  "`cairn meta ls` shows their disks, clocks and versions"})
	}
	var used, live, capacity uint64
	var rate int64
	var watched time.Duration
	for _, h := range w.Hosts {
		for _, s := range h.Stores {
			if s.Retired || s.Capacity == 0 || s.State != "ok" && !s.noRoom() { // the space of one that is down cannot be used
				continue
			}
			used, live, capacity, rate = used+s.Used, live+s.Live, capacity+s.Capacity, rate+s.FillRate
			over := time.Duration(s.WatchedMs) * time.Millisecond
			watched = max(watched, over)
			out = append(out, roomHealth(h, s, over)...)
		}
	}
	if capacity == 0 {
		return out
	}
	if sev := level(used * 100 / capacity); sev != "" {
		since := ""
		if m := w.Mark; m.GetUnixNs() > 0 && level(uint64(m.Percent)) == sev {
			since = units.Time(m.UnixNs)
		}
		out = append(out, Finding{sev, fmt.Sprintf("the pool is %d %% full: %s of %s", used*100/capacity, ids.FormatSize(used), ids.FormatSize(capacity)), since,
			"a lost host's copies need room elsewhere", whenFull(capacity-min(used, capacity), rate, watched) + comesBack(used, live, capacity) + "; add hosts or stores, or purge deleted volumes"})
	}
	return out
}
