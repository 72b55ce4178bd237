package cipher

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// edit changes both key blocks, as a store can.
func (h *headers) edit(t *testing.T, change func(*Header)) {
	t.Helper()
	keys, err := DecodeKeys(h.b[:ids.BlockSize])
	if err != nil {
		t.Fatal(err)
	}
	change(keys)
	block, err := keys.EncodeKeys()
	if err != nil {
		t.Fatal(err)
	}
	copy(h.b, slices.Repeat(block, KeyBlocks))
}

// unsign leaves the fields that release 978e5665 writes.
func unsign(h *Header) { h.MAC, h.WasPlain = nil, false }

func takesPlain(r *Ring) bool {
	return r.Open(1, 0, ids.MakeVersion(1, 5), &wire.Tag{}, slices.Clone(content))
}

// headerOf returns the header of a new volume with keys of its own.
func headerOf(t *testing.T, volume ids.VolumeID) []byte {
	o, h := newOpener(64 << 10)
	o.Random(make([]byte, 1))
	if _, err := o.Own(volume, "k", o.NewRow(ids.MakeVersion(1, 0))); err != nil {
		t.Fatal(err)
	}
	return h.b
}

// Once its key check is recorded, a changed header opens for no purpose, and is not overwritten.
func TestChangedHeaderIsRefused(t *testing.T) {
	var beforeRekey []byte
	for what, change := range map[string]func(*headers){
		"plain blocks allowed": func(h *headers) { h.edit(t, func(k *Header) { k.PlainBelow, k.WasPlain = ids.MaxVersion, true }) },
		"key renamed":          func(h *headers) { h.edit(t, func(k *Header) { k.Keys[0].By = "other" }) },
		"key replaced":         func(h *headers) { h.edit(t, func(k *Header) { k.Keys[0].Data[0]++ }) },
		"key dropped":          func(h *headers) { h.edit(t, func(k *Header) { k.Keys = k.Keys[1:] }) },
		"key added": func(h *headers) {
			h.edit(t, func(k *Header) { k.Keys = append(k.Keys, Wrapped{3, "k", k.Keys[0].Data}) })
		},
		"MAC removed":         func(h *headers) { h.edit(t, unsign) },
		"erased":              func(h *headers) { clear(h.b) },
		"from before a rekey": func(h *headers) { copy(h.b, beforeRekey) },
		"of another volume":   func(h *headers) { copy(h.b, headerOf(t, 2)) },
		"with other keys":     func(h *headers) { copy(h.b, headerOf(t, 1)) },
	} {
		o, h := newOpener(64 << 10)
		w := &writer{t: t, o: o}
		w.attach()
		beforeRekey = slices.Clone(h.b)
		if err := w.rekey("k"); err != nil {
			t.Fatal(err)
		}
		o.KeyCheck, o.Plain = w.ring.KeyCheck(), true
		w.check("unchanged")
		change(h)
		changed := slices.Clone(h.b)
		_, own := o.Own(1, "k", o.NewRow(ids.MakeVersion(9, 0)))
		_, origin := o.Origin(1, 1)
		for _, err := range []error{own, origin, w.rekey("k")} {
			if status.Of(err) != status.Corrupt || !bytes.Equal(h.b, changed) {
				t.Errorf("%s: %v", what, err)
			}
		}
	}
}

// Without a recorded key check, a store can remove the MAC. That still lets no unencrypted block in,
// neither at once nor after a writer has signed the header.
func TestNeverPlainVolumeTakesNoBlockWithoutTag(t *testing.T) {
	for _, signed := range []bool{true, false} {
		o, h := newOpener(64 << 10)
		w := &writer{t: t, o: o}
		w.attach()
		h.edit(t, func(k *Header) {
			if k.PlainBelow, k.WasPlain = ids.MaxVersion, true; !signed {
				k.MAC = nil
			}
		})
		for e := range ids.Epoch(2) {
			ring, err := o.Own(1, "k", o.NewRow(ids.MakeVersion(2+e, 0)))
			if (err != nil) != signed || err == nil && takesPlain(ring) {
				t.Errorf("signed %v, attach %d: a block without a tag is taken, or the error is wrong: %v", signed, e, err)
			}
		}
	}
}

func TestOriginWithoutHeaderIsPlainOnlyByMetadata(t *testing.T) {
	o, _ := newOpener(64 << 10)
	for _, o.Plain = range []bool{false, true} {
		if ring, err := o.Origin(1, 1); err != nil || takesPlain(ring) != o.Plain {
			t.Errorf("plain %v: %v", o.Plain, err)
		}
	}
}

// The first attach signs the header of an earlier release. It is interrupted at each write, and the
// block that it was writing is lost.
func TestMigrationSurvivesInterruption(t *testing.T) {
	for _, fixture := range []string{"header-1", "header-2"} {
		for cut, done := 0, false; !done; cut++ {
			w, h := loadFixture(t, fixture)
			w.o.Readable = func(r *Ring) {
				if r.KeyCheck() != nil {
					t.Error("a key check is offered before the header is durable")
				}
			}
			h.left = cut
			_, err := w.o.Own(1, "k", w.o.NewRow(ids.MakeVersion(w.epoch, 0)))
			h.left, done = -1, err == nil
			when := fmt.Sprintf("%s, cut at write %d", fixture, cut)
			for at := range uint64(KeyBlocks) {
				h.lost[at*ids.BlockSize] = true
				w.check(when)
				clear(h.lost)
			}
			w.attach()
			if w.o.KeyCheck = w.ring.KeyCheck(); w.o.KeyCheck == nil {
				t.Fatalf("%s: the header is not authenticated", when)
			}
			w.checkEachBlockLost(h, when)
		}
	}
}

// A signed header remembers that the volume was plain, even if the metadata does not.
func TestMigrationKeepsPlainBlocks(t *testing.T) {
	o, h := newOpener(64 << 10)
	w := &writer{t: t, o: o, epoch: 1}
	if err := w.rekey("k"); err != nil {
		t.Fatal(err)
	}
	h.edit(t, unsign)
	for i, step := range []struct{ metadata, takes bool }{{false, false}, {true, true}, {false, true}} {
		o.Plain = step.metadata
		if w.attach(); takesPlain(w.ring) != step.takes {
			t.Errorf("attach %d takes plain blocks: %v", i, !step.takes)
		}
	}
}

// An earlier release may have left no room for the MAC. The volume works as before, and its next
// rekey authenticates the header.
func TestFullKeyBlockStaysUnsignedUntilRekey(t *testing.T) {
	o, h := newOpener(64 << 10)
	w := &writer{t: t, o: o}
	w.attach()
	h.edit(t, unsign)
	free := ids.BlockSize - bytes.IndexByte(h.b, 0)
	h.edit(t, func(k *Header) { k.Keys[0].By += strings.Repeat("k", free) })
	if w.attach(); w.ring.KeyCheck() != nil {
		t.Error("a header without a MAC has a key check")
	}
	if err := w.rekey("k"); err != nil || w.ring.KeyCheck() == nil {
		t.Errorf("the rekey has not authenticated the header: %v", err)
	}
	w.check("after the rekey")
}
