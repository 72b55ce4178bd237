package gateway

import (
	"slices"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chunk/cipher"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// editHeader changes both key blocks on the store. It removes the MAC, as release 978e5665 does.
func (r *rig) editHeader(v *Volume, change func(*cipher.Header)) {
	r.t.Helper()
	h, err := v.opener(r.patience()).Look()
	r.must(err)
	h.MAC, h.WasPlain = nil, false
	change(h)
	block, err := h.EncodeKeys()
	r.must(err)
	r.must(header{v, r.patience()}.WriteHeader(0, slices.Repeat(block, cipher.KeyBlocks)))
}

func (r *rig) expectRefused(v *Volume, err error) {
	r.t.Helper()
	r.must(err)
	if err := v.WaitServing(r.patience()); status.Of(err) != status.Corrupt || !strings.Contains(err.Error(), "lost its MAC") {
		r.t.Fatalf("%s with a changed header: %v", v.name, err)
	}
}

// A volume of the previous release is authenticated at its first attach, which state version 7
// records. Its snapshot keeps the old header, and can still be read and rolled back to.
func TestUpgradeAuthenticatesHeader(t *testing.T) {
	r := newRig(t, "old", 6)
	v := r.attach()
	r.write(v, 0, 1)
	r.settled(v)
	r.editHeader(v, func(*cipher.Header) {})
	r.snapshot("before")
	r.restart("old")
	v = r.attach()
	if r.settled(v); len(r.volume().KeyCheck) > 0 {
		t.Error("state version 6 has a key check")
	}
	r.raise(state.Format)
	r.until("the upgrade records the key check", r.hasKeyCheck)
	r.settled(v)
	view, err := r.g.Show(r.patience(), "v@before")
	r.must(err)
	r.expect(view, 0, 1)
	r.rollback("before")
	v = r.attach()
	r.expect(v, 0, 1)
	r.until("the header is authenticated again after the rollback", r.hasKeyCheck)
}

// hasKeyCheck must be polled: a volume serves I/O before it starts to record its key check.
func (r *rig) hasKeyCheck() bool { return len(r.volume().KeyCheck) > 0 }

// A header without its MAC is refused for the volume, for a rekey and for a snapshot, until an
// administrator accepts it.
func TestHeaderWithoutMACIsRefused(t *testing.T) {
	r := newRig(t, "old", state.Format)
	v := r.attach()
	r.write(v, 0, 1)
	r.until("the key check is recorded", r.hasKeyCheck)
	r.settled(v)
	r.editHeader(v, func(*cipher.Header) {})
	r.snapshot("s")
	if err := r.g.Rekey(r.patience(), "v", "new"); status.Of(err) != status.Corrupt {
		t.Errorf("a rekey: %v", err)
	}
	r.restart("old")
	r.expectRefused(r.g.Show(r.patience(), "v@s"))
	r.expectRefused(r.g.Attach(r.patience(), "v", false))

	r.meta.ok(&pb.Command{Op: &pb.Command_TrustVolume{TrustVolume: &pb.TrustVolume{Volume: "v", AcceptHeader: true}}})
	r.restart("old")
	r.expect(r.attach(), 0, 1)
	view, err := r.g.Show(r.patience(), "v@s")
	r.must(err)
	r.expect(view, 0, 1)
}

// A header that was changed before its migration makes neither the writer nor the metadata take the
// volume for one that was plain.
func TestChangedHeaderDoesNotMakeVolumePlain(t *testing.T) {
	r := newRig(t, "old", 6)
	v := r.attach()
	r.write(v, 0, 1)
	r.settled(v)
	r.editHeader(v, func(h *cipher.Header) { h.PlainBelow = ids.MaxVersion })
	r.restart("old")
	r.raise(state.Format)
	v = r.attach()
	r.settled(v)
	if vol := r.volume(); vol.WasPlain || vol.PartlyPlain || v.opener(r.patience()).Plain {
		t.Errorf("unencrypted blocks are accepted: %v", vol)
	}
	r.expect(v, 0, 1)
}

// The previous release could encrypt a volume that it had just begun to write, and not record that
// it was plain. Its snapshot has no header, and its own header has no MAC.
func TestUnrecordedPlaintextStaysReadable(t *testing.T) {
	r := newRig(t, "", 6)
	v := r.attach()
	v.keys.running.Add(1) // suppress key handling, as in that release
	r.meta.ok(&pb.Command{Op: &pb.Command_UpdateVolume{UpdateVolume: &pb.UpdateVolume{Volume: "v", WrappedBy: "new"}}})
	r.write(v, 0, 1)
	r.snapshot("s")
	r.must(v.changeKey(r.patience(), r.patience(), "new"))
	r.editHeader(v, func(*cipher.Header) {})
	r.restart("new")
	if r.volume().WasPlain {
		t.Fatal("the metadata has recorded it")
	}
	view, err := r.g.Show(r.patience(), "v@s")
	r.must(err)
	r.expect(view, 0, 1)
	r.expect(r.attach(), 0, 1)
}
