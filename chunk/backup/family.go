// This file finds a backup with which a clone's first one can share the data of their common origin.

package backup

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/cairnstore/cairn/internal/lazy"
)

// familyDir has an empty file FAMILY/VOLUMEID-NAME for each member of a family: a volume, and the clones that descend
// from it. The files only say where to look. A backup claims and compares what it shares, so a wrong or missing
// one costs only space.
//
// Of the first backups that begin together, one writes the data while the others wait. Each adds its file, and then
// looks again. If it now finds another that is running, it removes its file until that one has ended. So nobody waits
// for a backup that is waiting itself.
const familyDir = "families/"

var memberPath = lazy.Regexp(`^` + familyDir + `[0-9a-f]{32}/([0-9]{1,19})-([^/.][^/]*)$`)

const (
	// relativeStall is how long a backup waits for a relative's whose entry does not change.
	relativeStall = 5 * time.Minute
	// maxRelativeWait limits the whole wait, during which the volume has no backup.
	maxRelativeWait = time.Hour
	// The pause between two looks doubles within these limits.
	minRelativePause, maxRelativePause = 100 * time.Millisecond, 10 * time.Second
)

type member struct {
	volumeID uint64
	volume   string
}

func parseMember(path string) (member, bool) {
	m := memberPath().FindStringSubmatch(path)
	if m == nil {
		return member{}, false
	}
	id, _ := strconv.ParseUint(m[1], 10, 64) // 19 digits fit
	return member{id, m[2]}, true
}

// relativeSearch is one call of JoinFamilies.
type relativeSearch struct {
	r      *Repo
	x      *Index
	dirs   []string // of the families
	await  func(*Index) bool
	waited time.Duration
	since  map[string]time.Duration // when each state of a running backup was first seen
}

// JoinFamilies records that the volume of x, whose first backup has begun, belongs to some families, the closest first.
// A family is any text that is the same for its members, and for no other tenant or cluster.
//
// It returns a complete backup of a member as the value for x.Similar, or "". While the closest members have only a
// running one, it waits for that, as long as await agrees.
func (r *Repo) JoinFamilies(ctx context.Context, x *Index, families []string, await func(running *Index) bool) (similar string, err error) {
	s := &relativeSearch{r: r, x: x, await: await, since: map[string]time.Duration{}}
	for _, family := range families {
		s.dirs = append(s.dirs, familyDir+plainName([]byte(family))[:32]+"/")
	}
	for joined, pause := false, minRelativePause; ; {
		relative, running, err := s.closest(ctx)
		switch {
		case err != nil || joined && !running:
			return nameOrNone(relative), err
		case !running:
			joined, err = true, s.forEachFile(ctx, r.putEmpty)
		default:
			if joined || s.waited == 0 { // an earlier attempt may have joined
				joined, err = false, s.forEachFile(ctx, r.remove)
			}
			d := pause + pause*time.Duration(r.randomName()[0]%32)/32 // so that two do not keep meeting
			s.waited, pause, err = s.waited+d, min(2*pause, maxRelativePause), cmp.Or(err, r.pause(ctx, d))
		}
		if err != nil && !isFull(err) { // a full disk refuses a new directory, and the backup will say so
			return "", err
		}
	}
}

func (s *relativeSearch) forEachFile(ctx context.Context, do func(ctx context.Context, path string) error) error {
	for _, dir := range s.dirs {
		if err := do(ctx, fmt.Sprintf("%s%d-%s", dir, s.x.VolumeID, s.x.Volume)); err != nil {
			return err
		}
	}
	return nil
}

// closest looks at the closest family that has a complete backup, or else one that is worth waiting for. It prefers the
// oldest backup of the youngest member, which has had the least time to change.
func (s *relativeSearch) closest(ctx context.Context) (complete *Index, running bool, err error) {
	for _, dir := range s.dirs {
		var members []member
		err := s.r.listNames(ctx, dir, func(path string) error {
			if m, ok := parseMember(path); ok && m.volumeID != s.x.VolumeID {
				members = append(members, m)
			}
			return nil
		})
		if err != nil {
			return nil, false, err
		}
		slices.SortFunc(members, func(a, b member) int {
			return cmp.Or(cmp.Compare(b.volumeID, a.volumeID), cmp.Compare(a.volume, b.volume))
		})
		var begun []*Index
		for _, m := range members {
			l, err := s.r.Outlines(ctx, m.volume, nil)
			if err != nil {
				return nil, false, err
			}
			unusable := func(y *Index) bool {
				return y.VolumeID != m.volumeID || y.ClusterUUID != s.x.ClusterUUID || y.Tenant() != s.x.Tenant() || !y.packed() || y.Damage != ""
			}
			if usable := slices.DeleteFunc(l.Complete, unusable); len(usable) > 0 {
				return usable[0], false, nil
			}
			begun = append(begun, slices.DeleteFunc(l.Running, unusable)...)
		}
		for _, y := range begun {
			running = s.worthWaitingFor(y) || running
		}
		if running {
			break
		}
	}
	return nil, running, nil
}

func (s *relativeSearch) worthWaitingFor(y *Index) bool {
	state := fmt.Sprintln(y.Name(), y.Attempt, y.Read)
	if _, seen := s.since[state]; !seen {
		s.since[state] = s.waited
	}
	return s.waited < min(s.since[state]+relativeStall, maxRelativeWait) && s.await(y)
}
