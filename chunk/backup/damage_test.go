package backup

import "testing"

func TestDamageAffectsOnlyBackupsWithTheSamePiece(t *testing.T) {
	b := newMemory()
	r := newLooseRepoIn(t, b, "")
	other, same, newest := backUpText(t, r, "1", "one"), backUpText(t, r, "2", "two"), backUpText(t, r, "3", "two")
	b.objects[firstPiece(t, r, newest).path()] = []byte("damaged")
	damage, err := r.FindDamage(t.Context(), []*Index{newest}, func(int64) {})
	ok(t, err)
	for x, want := range map[*Index]bool{other: false, same: true} {
		if got, err := damage.Affects(t.Context(), x, func() {}); got != want || err != nil {
			t.Errorf("backup %s: %v, %v", x.ID, got, err)
		}
	}
}
