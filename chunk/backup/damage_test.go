package backup

import "testing"

func TestDamageAffectsOnlyBackupsWithTheSamePiece(t *testing.T) {
	b := newMemory()
	r := newLooseRepoIn(t, b, "")
	other, same, newest := backUpText(t, r, "1", "one"), backUpText(t, r, "2", "two"), backUpText(t, r, "3", "two")
	b.objects[firstPiece(t, r, newest).path()] = []byte("damaged")
	damage := r.newDamage()
	_, err := damage.readAll(t.Context(), []*Index{newest}, func(int64) {})
	ok(t, err)
	ok(t, damage.record(t.Context(), []*Index{newest}, func() {}))
	for x, want := range map[*Index]bool{other: false, same: true} {
		if got, err := damage.ranges(t.Context(), x, func() {}); (len(got) > 0) != want || err != nil {
			t.Errorf("backup %s: %v, %v", x.ID, got, err)
		}
	}
}
