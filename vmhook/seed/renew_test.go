package seed

import (
	"bytes"
	"errors"
	"maps"
	"testing"

	"github.com/cairnstore/cairn/proto/status"
)

func contents(t *testing.T, img []byte) map[string]string {
	t.Helper()
	files, err := extentsOf(img)
	if err != nil {
		t.Fatal(err)
	}
	out := map[string]string{}
	for _, e := range files {
		out[e.name] = string(img[e.at*sector:][:e.size])
	}
	return out
}

// A renewed seed has the files of a new one with the same keys and user data. Until the directory
// is written, the image still has the old files.
func TestRenewReplacesIdentityAtomically(t *testing.T) {
	want := Seed{Instance: "a-1", Hostname: "a", Keys: []string{"ssh-ed25519 AAAA instance-id: x"}, UserData: bytes.Repeat([]byte("#x\n"), 3000)}
	img := want.Image()
	for _, next := range []Seed{
		{Instance: "b-1", Hostname: "b", Cards: []Card{{Name: "nic0", MAC: "02:00:00:00:00:01", Addrs: []string{"10.0.0.5/24"}}}},
		{Instance: "b-2", Cards: []Card{{Name: "nic0", MAC: "02:00:00:00:00:02"}}},
		{Instance: "b-3"},
	} {
		renewed, err := next.Renew(img)
		if err != nil || len(renewed)%BlockBytes != 0 {
			t.Fatalf("%d bytes, %v", len(renewed), err)
		}
		interrupted := bytes.Clone(renewed)
		copy(interrupted[DirectoryAt:][:BlockBytes], img[DirectoryAt:])
		if got := contents(t, interrupted); !maps.Equal(got, contents(t, img)) {
			t.Errorf("%s, interrupted: %.200q", next.Instance, got)
		}
		want.Instance, want.Hostname, want.Cards = next.Instance, "b", next.Cards
		if got := contents(t, renewed); !maps.Equal(got, contents(t, want.Image())) {
			t.Errorf("%s: %.200q", next.Instance, got)
		}
		img = renewed
	}
}

func FuzzRenew(f *testing.F) {
	good := Seed{Instance: "a", Hostname: "a"}.Image()
	f.Add(good[DirectoryAt:][:sector])
	f.Fuzz(func(t *testing.T, dir []byte) {
		img := bytes.Clone(good)
		copy(img[DirectoryAt:][:sector], dir)
		renewed, err := Seed{Instance: "b"}.Renew(img)
		if err != nil && !errors.Is(err, status.Corrupt) || len(renewed)%BlockBytes != 0 {
			t.Fatalf("%d bytes, %v", len(renewed), err)
		}
	})
}
