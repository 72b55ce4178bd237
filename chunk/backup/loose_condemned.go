// This file reads and writes the lists of objects that sweeps of format 3 may delete, and keeps
// backups from using them.

package backup

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/cairnstore/cairn/proto/status"
)

// A sweep has these files:
//
//	condemned/N                the first 8 bytes of each name, sorted, and their SHA-256
//	condemned/N-HEX            instead, on a full disk: an empty file whose name holds a few of them
//	condemned/N.finished-TIME  an empty file: the sweep will delete no more
//	condemned/N.abandoned-TIME an empty file: an administrator says that the sweep was killed
//
// An object that merely shares its first 8 bytes with a condemned one gets another salt too.
const (
	condemnedDir = "condemned/"
	shortBytes   = 8
	maxCondemned = 1 << 22 // names in a list
	maxInName    = 4       // names in the name of a list
)

var condemnedPath = regexp.MustCompile(`^` + condemnedDir + `([A-Z2-7]{26}(?:-(?:[0-9a-f]{16})+)?)(?:\.(finished|abandoned)-([0-9]{1,18}))?$`)

// sweepFiles describes the files of a sweep.
type sweepFiles struct {
	list        bool
	finished    string // path
	finishedAt  int64
	abandoned   string // path
	abandonedAt int64
}

// sweeps lists the files of all sweeps, by the name of the sweep.
func (r *Repo) sweeps(ctx context.Context) (map[string]sweepFiles, error) {
	all := map[string]sweepFiles{}
	err := r.listNames(ctx, condemnedDir, func(path string) (err error) {
		m := condemnedPath.FindStringSubmatch(path)
		if m == nil {
			return nil
		}
		s := all[m[1]]
		switch m[2] {
		case "":
			s.list = true
		case "finished":
			s.finished = path
			s.finishedAt, err = strconv.ParseInt(m[3], 10, 64)
		default:
			s.abandoned = path
			s.abandonedAt, err = strconv.ParseInt(m[3], 10, 64)
		}
		all[m[1]] = s
		return err
	})
	return all, err
}

// shortName returns the first 8 bytes of an object's name.
func shortName(name string) uint64 {
	n, _ := strconv.ParseUint(name[:min(len(name), 2*shortBytes)], 16, 64) // no object has an invalid name
	return n
}

// condemn writes a list of objects, and returns its name and the objects that it had room for.
func (r *Repo) condemn(ctx context.Context, names []string) (sweep string, listed []string, err error) {
	listed = names[:min(len(names), maxCondemned)]
	var raw []byte
	for _, n := range listed { // which are sorted
		raw = binary.BigEndian.AppendUint64(raw, shortName(n))
	}
	sum := sha256.Sum256(raw)
	sweep = r.randomName()[:26]
	if err = r.write(ctx, condemnedDir+sweep, append(raw, sum[:]...), 0); isFull(err) {
		listed = listed[:min(len(listed), maxInName)]
		sweep += "-" + hex.EncodeToString(raw[:len(listed)*shortBytes])
		err = r.putEmpty(ctx, condemnedDir+sweep)
	}
	return sweep, listed, err
}

// getCondemned reads the list of a sweep.
func (r *Repo) getCondemned(ctx context.Context, sweep string) (names []uint64, err error) {
	var list []byte
	if _, inName, ok := strings.Cut(sweep, "-"); ok {
		list, err = hex.DecodeString(inName)
	} else {
		err = r.read(ctx, condemnedDir+sweep, func(raw []byte) error {
			list = raw[:max(0, len(raw)-sha256.Size)]
			if sum := sha256.Sum256(list); len(list)%shortBytes != 0 || !bytes.Equal(raw[len(list):], sum[:]) {
				return status.Errorf(status.Corrupt, "%s/%s is damaged: checksum mismatch", r.b, condemnedDir+sweep)
			}
			return nil
		})
	}
	if err != nil {
		return nil, err
	}
	for n := range slices.Chunk(list, shortBytes) {
		names = append(names, binary.BigEndian.Uint64(n))
	}
	return names, nil
}

// condemned holds the lists of sweeps by their names.
type condemned map[string]*condemnedList

type condemnedList struct {
	names    []uint64 // short and sorted
	finished bool     // the sweep had finished when the list was read
}

func (c condemned) has(name string) bool {
	short := shortName(name)
	for _, list := range c {
		if _, found := slices.BinarySearch(list.names, short); found {
			return true
		}
	}
	return false
}

// load adds the lists that c lacks. After an error, c must not be used.
func (c condemned) load(ctx context.Context, r *Repo) error {
	if r.Format() != attemptFormat {
		return nil
	}
	all, err := r.sweeps(ctx)
	if err != nil {
		return err
	}
	g := r.newGroup(ctx)
	for _, sweep := range slices.Sorted(maps.Keys(all)) {
		if c[sweep] != nil || !all[sweep].list {
			continue
		}
		list := &condemnedList{finished: all[sweep].finished != ""}
		c[sweep] = list
		g.Start(func(ctx context.Context) (err error) {
			list.names, err = r.getCondemned(ctx, sweep)
			switch kind := status.Of(err); {
			case kind == status.NotFound, kind == status.Corrupt && list.finished: // nothing more is deleted
				return nil
			case kind == status.Corrupt && r.Immutable(): // what a backup has locked cannot be deleted
				return nil
			case kind == status.Corrupt:
				return fmt.Errorf("%w; make sure that no sweep and no `cairn backup rm` is running, and delete that file", err)
			}
			return err
		})
	}
	return g.Wait()
}

// avoidCondemned reads the lists of new sweeps. Whatever the backup has from its base or from earlier
// rounds under a name in these lists is read from the snapshot again, and gets another salt. That is
// not necessary for a sweep that has finished: it has kept whatever is still referenced.
func (b *backupRun) avoidCondemned(ctx context.Context) error {
	if err := b.condemned.load(ctx, b.r); err != nil {
		return err
	}
	x, fresh := b.x, maps.Clone(b.condemned)
	maps.DeleteFunc(fresh, func(sweep string, l *condemnedList) bool { return l.finished || slices.Contains(x.Avoids, sweep) })
	if len(fresh) > 0 {
		g, chunks := b.r.newGroup(ctx), maps.Clone(x.Chunks)
		for _, c := range slices.Sorted(maps.Keys(chunks)) {
			if fresh.has(chunks[c]) {
				b.readAgain(c, wholeChunk)
				continue
			}
			g.Start(func(ctx context.Context) error {
				names, err := b.listOf(ctx, c)
				for p, name := range names {
					if name != "" && fresh.has(name) {
						b.readAgain(c, 1<<p)
					}
				}
				b.alive()
				return err
			})
		}
		if err := g.Wait(); err != nil {
			return err
		}
	}
	x.Avoids = slices.Sorted(maps.Keys(b.condemned))
	return nil
}
