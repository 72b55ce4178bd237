package storm

import (
	"crypto/rand"
	"testing"

	"github.com/cairnstore/cairn/chaos/check"
	"github.com/cairnstore/cairn/chaos/storm/report"
)

// The check detects cold blocks that are unencrypted, or encrypted with a repeating keystream.
func TestSecretDetectsLeaks(t *testing.T) {
	under := func(period int) []byte {
		cold, stream := coldContent(1), make([]byte, period)
		rand.Read(stream)
		for i := range cold {
			cold[i] ^= stream[i%period]
		}
		clear(cold[:2*check.BlockBytes]) // zeroed blocks are equal, which is allowed
		return cold
	}
	if err := secret(under(coldBlocks * check.BlockBytes)); err != nil {
		t.Error(err)
	}
	for _, cold := range [][]byte{coldContent(1), under(check.BlockBytes)} {
		if err := secret(cold); guaranteeOf(err) != "P10" {
			t.Errorf("%q…: %v", cold[len(cold)-8:], err)
		}
	}
}

// Zeroed blocks must be zero, the next block may be, and all others must not.
func TestColdBlockVerification(t *testing.T) {
	p := &play{x: &report.Round{Number: 1}}
	p.zeroed.Store(2)
	for zeroed, want := range []string{"P2", "P2", "", "", "P2"} {
		got := coldContent(1)
		clear(got[coldMiddle:][:zeroed*check.BlockBytes])
		if err := p.judgeCold(got, "host-1"); guaranteeOf(err) != want {
			t.Errorf("%d are zeros: %v", zeroed, err)
		}
	}
}
