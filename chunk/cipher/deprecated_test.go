package cipher

import "testing"

func TestDeprecatedRenew(t *testing.T) {
	o, _ := newOpener(64 << 10)
	w := &writer{t: t, o: o}
	w.attach()
	from := w.Ahead()
	ring, err := o.Renew(1, "k", o.NewRow(from))
	if err != nil || ring.KeyFrom() != from || ring.TakesPlain() {
		t.Fatalf("the new key does not start at %v: %v", from, err)
	}
	w.Renew(ring, from)
	w.write()
	w.check("after Renew")

	o, _ = newOpener(64 << 10)
	o.Plain = true
	if ring, err := o.Renew(1, "k", o.NewRow(from)); err != nil || !ring.TakesPlain() {
		t.Fatalf("the blocks from before the first key are refused: %v", err)
	}
}
