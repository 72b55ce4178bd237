package backup

import (
	"fmt"
	"slices"
	"testing"
)

var oneImage = []string{"image"}

func beginClone(t *testing.T, r *Repo, id uint64, size int) *Index {
	t.Helper()
	x := &Index{Volume: fmt.Sprint("web-", id), VolumeID: id, ID: "1", Order: 1, SizeBytes: uint64(size)}
	ok(t, r.Begin(t.Context(), x))
	return x
}

// join returns what JoinFamilies finds without waiting, and whether it would have waited.
func join(t *testing.T, r *Repo, x *Index, families ...string) (similar string, waits bool) {
	t.Helper()
	similar, err := r.JoinFamilies(t.Context(), x, families, func(*Index) bool { waits = true; return false })
	ok(t, err)
	return similar, waits
}

func backUpClone(t *testing.T, r *Repo, id uint64, d *disk) *Index {
	t.Helper()
	x := beginClone(t, r, id, len(d.data))
	x.Similar, _ = join(t, r, x, oneImage...)
	ok(t, r.Create(t.Context(), x, nil, d.dirty, d, func(int64) {}))
	return x
}

func TestImageOutlastsTheCloneThatStoredIt(t *testing.T) {
	ctx := t.Context()
	_, r, s := watched(t, InitOptions{}, nil)
	var last *Index
	for id := range uint64(3) {
		d := noisyDisk(2 << 20)
		d.write(0, []byte{byte(id)})
		x := backUpClone(t, r, id+1, d)
		if last != nil {
			_, err := r.Remove(ctx, []string{last.Name()})
			if ok(t, err); x.Written != packedPieceBytes || len(s.Names(familyDir)) != 1 {
				t.Errorf("%s has written %d bytes, and its family is %v", x.Name(), x.Written, s.Names(familyDir))
			}
		}
		mustHold(t, r, x, d.data)
		last = x
	}
	_, err := r.Remove(ctx, []string{last.Name()})
	if ok(t, err); len(s.Names(dataDir))+len(s.Names(familyDir)) > 0 {
		t.Error(s.Names(""))
	}
}

func TestOneOfTwoClonesWaits(t *testing.T) {
	atEveryRequest(t, func(r, other *Repo, _ *MemStorage, meddle *func()) {
		a, b := beginClone(t, other, 1, 512), beginClone(t, other, 2, 512)
		met, bWaits := false, false
		*meddle = func() { met = true; _, bWaits = join(t, other, b, oneImage...) }
		if _, aWaits := join(t, r, a, oneImage...); met && !aWaits && !bWaits {
			t.Error("both write the image")
		}
	})
}

func TestCloneWaitsForARelativeThatMakesProgress(t *testing.T) {
	ctx, d := t.Context(), noisyDisk(4096)
	for what, c := range map[string]struct {
		advances         bool
		endsAt, min, max int // in looks
	}{"ends": {false, 3, 3, 3}, "is dead": {false, 0, 20, 40}, "never ends": {true, 0, 180, 370}} {
		_, r, s := watched(t, InitOptions{}, nil)
		first, second, looks := beginClone(t, r, 1, 4096), beginClone(t, r, 2, 4096), 0
		join(t, r, first, oneImage...)
		similar, err := r.JoinFamilies(ctx, second, oneImage, func(*Index) bool {
			if looks++; len(s.Names(familyDir)) != 1 {
				t.Fatalf("others would wait for one that waits: %v", s.Names(familyDir))
			}
			if looks == c.endsAt {
				ok(t, r.Create(ctx, first, nil, d.dirty, d, func(int64) {}))
			} else if c.advances {
				first.Read++
				ok(t, r.putIndex(ctx, stateRunning, first))
			}
			return true
		})
		if ok(t, err); looks < c.min || looks > c.max || (similar == first.Name()) != (c.endsAt > 0) {
			t.Errorf("if it %s: %q after %d looks", what, similar, looks)
		}
	}
}

func TestChoiceOfARelative(t *testing.T) {
	ctx, d := t.Context(), noisyDisk(4096)
	_, r, _ := watched(t, InitOptions{}, nil)
	origin := beginClone(t, r, 1, 4096)
	join(t, r, origin, "web-1", "image")
	ok(t, r.Create(ctx, origin, nil, d.dirty, d, func(int64) {}))
	backUpClone(t, r, 2, d)
	ok(t, r.MarkDamaged(ctx, backUpClone(t, r, 3, d), "wrong"))
	for _, c := range []struct {
		what     string
		x        Index
		families []string
		want     string
	}{
		{"the youngest intact one", Index{}, oneImage, "web-2@1"},
		{"the closest family", Index{}, []string{"own", "web-1", "image"}, "web-1@1"},
		{"another image", Index{}, []string{"other"}, ""},
		{"another tenant", Index{Settings: &VolumeSettings{Tenant: "acme"}}, oneImage, ""},
		{"another cluster", Index{ClusterUUID: "other"}, oneImage, ""},
	} {
		c.x.Volume, c.x.VolumeID = "new", 9
		if got, _ := join(t, r, &c.x, c.families...); got != c.want {
			t.Errorf("%s: %q", c.what, got)
		}
	}
}

func TestFormatOfFamilies(t *testing.T) {
	_, r, s := watched(t, InitOptions{}, nil)
	backUpClone(t, r, 7, noisyDisk(512))
	if got := s.Names(familyDir); !slices.Equal(got, []string{"families/6105d6cc76af400325e94d588ce511be/7-web-7"}) {
		t.Error(got)
	}
}

func TestCloneReadsNoHolesWhereARelativeHasData(t *testing.T) {
	_, r, _ := watched(t, InitOptions{}, nil)
	d := &disk{data: make([]byte, ChunkBytes+PieceBytes), dirty: Dirty{}}
	for _, off := range []uint64{0, PieceBytes, ChunkBytes} {
		d.data[off] = 1
		d.dirty.Add(off, 1)
	}
	backUpClone(t, r, 1, d)
	d.data[PieceBytes], d.data[ChunkBytes], d.dirty = 0, 0, Dirty{0: 1}
	x := backUpClone(t, r, 2, d)
	if mustHold(t, r, x, d.data); x.Read != PieceBytes || x.Written != 0 {
		t.Errorf("%d bytes were read, and %d written", x.Read, x.Written)
	}
}

func TestCloneDependsOnFewRelatives(t *testing.T) {
	_, r, _ := watched(t, InitOptions{}, nil)
	d := noisyDisk(PieceBytes)
	for id := range 2 * maxSharedVolumes {
		d.data[id*packedPieceBytes]++
		x := backUpClone(t, r, uint64(id+1), d)
		if mustHold(t, r, x, d.data); len(volumePrefixes(x.packs())) > maxSharedVolumes+1 {
			t.Fatalf("%s needs the packs of %d volumes", x.Name(), len(volumePrefixes(x.packs())))
		}
	}
}
