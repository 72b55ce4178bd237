package seed

import (
	"bytes"
	"errors"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/proto/status"
)

const otherKey = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA bob"

func contents(t *testing.T, img []byte) map[string]string {
	t.Helper()
	files, err := extentsOf(img)
	if err != nil {
		t.Fatal(err)
	}
	out := map[string]string{}
	for _, e := range files {
		out[e.name] = string(e.in(img))
	}
	return out
}

// carryOut returns the image after a renewal. It passes cut each image that a power loss could leave: all
// earlier phases, with one block of a phase, or with all its blocks but one.
func carryOut(img []byte, r Renewal, cut func([]byte)) []byte {
	img = append(bytes.Clone(img), make([]byte, max(0, r.Bytes-len(img)))...)
	for _, phase := range r.Phases {
		before := bytes.Clone(img)
		for _, w := range phase {
			copy(img[w.At:], w.Data)
		}
		for at := 0; at < len(img) && cut != nil; at += blockBytes {
			for _, pair := range [][2][]byte{{before, img}, {img, before}} {
				cut(slices.Concat(pair[0][:at], pair[1][at:at+blockBytes], pair[0][at+blockBytes:]))
			}
		}
	}
	return img
}

func renewed(t *testing.T, img []byte, c Change) []byte {
	t.Helper()
	r, err := Renew(img, c)
	if err != nil {
		t.Fatal(err)
	}
	return carryOut(img, r, nil)
}

func TestFillLeavesABlankVolumeOrAWholeSeed(t *testing.T) {
	s := Seed{Instance: "a-1", Hostname: "a", UserData: bytes.Repeat([]byte("#x\n"), 3000)}
	want := contents(t, padded(s.Image(), blockBytes))
	img := carryOut(nil, s.Fill(), func(cut []byte) {
		if !Blank(cut) && !maps.Equal(contents(t, cut), want) {
			t.Fatalf("interrupted: %.200q", contents(t, cut))
		}
	})
	if !maps.Equal(contents(t, img), want) || Blank(append([]byte{0xeb}, make([]byte, finish)...)) {
		t.Errorf("filled: %.200q", contents(t, img))
	}
}

func TestRenewIsAtomicAndRepeatable(t *testing.T) {
	img := carryOut(nil, Seed{Instance: "a.b-1", Hostname: "a", Keys: []string{key}, UserData: bytes.Repeat([]byte("#secret\n"), 1000)}.Fill(), nil)
	cards, script := []Card{{Name: "nic0", MAC: "02:00:00:00:00:01", Addrs: []string{"10.0.0.5/24"}}}, []byte("#!/bin/true\n")
	instances := map[string]bool{}
	for i, x := range []struct {
		change     Change
		has, lacks string
	}{
		{Change{Cards: &cards}, "10.0.0.5/24", "removed-keys"},
		{Change{Keys: &[]string{otherKey}}, otherKey, "anna"},
		{Change{Keys: &[]string{key}}, "anna", " bob"},
		{Change{UserData: &script}, "#!/bin/true", "#secret"},
		{Change{Identity: "b-1", Hostname: "b"}, "instance-id: \"b-1\"\nlocal-hostname: \"b\"\npublic-keys", "a.b-1"},
		{Change{Cards: new([]Card), UserData: new([]byte)}, "#cloud-config\n{}", "macaddress"},
	} {
		r, err := Renew(img, x.change)
		if err != nil {
			t.Fatal(err)
		}
		old, want := contents(t, img), contents(t, carryOut(img, r, nil))
		img = carryOut(img, r, func(cut []byte) {
			if got := contents(t, cut); !maps.Equal(got, old) && !maps.Equal(got, want) {
				t.Fatalf("change %d, interrupted: %.200q", i, got)
			}
			if got := contents(t, renewed(t, cut, x.change)); !maps.Equal(got, want) {
				t.Fatalf("change %d, interrupted and repeated: %.200q", i, got)
			}
		})
		if !bytes.Contains(img, []byte(x.has)) || bytes.Contains(img, []byte(x.lacks)) {
			t.Errorf("change %d: %.300q", i, want)
		}
		id, _, _ := strings.Cut(want["meta-data"], "\n")
		if r, err := Renew(img, x.change); instances[id] || err != nil || len(r.Phases) > 0 {
			t.Errorf("change %d gives %s, and repeated %d phases, %v", i, id, len(r.Phases), err)
		}
		instances[id] = true
	}
}

func TestRenewReusesSpace(t *testing.T) {
	s := Seed{Instance: "a-1", Hostname: "a", Keys: []string{key}, UserData: make([]byte, 100_000)}
	img := carryOut(make([]byte, VolumeBytes(len(s.Image()))), s.Fill(), nil)
	for i, size := 0, len(img); i < 100; i++ {
		data := bytes.Repeat([]byte{byte(i)}, 100_000-i%3*5000)
		if img = renewed(t, img, Change{UserData: &data, Cards: &[]Card{{MTU: uint32(i)}}}); len(img) != size {
			t.Fatalf("change %d grows the volume from %d to %d bytes", i, size, len(img))
		}
	}
}

func FuzzRenew(f *testing.F) {
	good := padded(Seed{Instance: "a", Hostname: "a"}.Image(), blockBytes)
	f.Add(good[directoryAt:][:2*sector])
	f.Fuzz(func(t *testing.T, dir []byte) {
		img := bytes.Clone(good)
		copy(img[directoryAt:], dir)
		r, err := Renew(img, Change{Identity: "b"})
		if err != nil && !errors.Is(err, status.Corrupt) || r.Bytes%blockBytes != 0 {
			t.Fatalf("%d bytes, %v", r.Bytes, err)
		}
	})
}

// The fixture is a seed whose key was replaced. Its guest may not have booted since.
func TestRenewKeepsWhatAStoredSeedRecords(t *testing.T) {
	img, err := os.ReadFile("testdata/changed.iso")
	if err != nil {
		t.Fatal(err)
	}
	files := contents(t, renewed(t, img, Change{Cards: &[]Card{{Name: "nic0"}}}))
	id, _, _ := strings.Cut(contents(t, img)["meta-data"], `+0"`)
	if !strings.HasPrefix(files["meta-data"], id+"+") || !strings.Contains(files["meta-data"], otherKey) || !strings.Contains(files["vendor-data"], strings.Fields(key)[1]) {
		t.Errorf("%q", files)
	}
}

func TestLineEndingsAreNoChangeOfUserData(t *testing.T) {
	img, err := os.ReadFile("testdata/changed.iso")
	if err != nil {
		t.Fatal(err)
	}
	unix, windows := []byte("#cloud-config\nhostname: web\n"), []byte("#cloud-config\r\nhostname: web\r\n")
	img = renewed(t, img, Change{UserData: &unix})
	if found := (Seed{UserData: windows}).Differences(img); found != nil {
		t.Error(found)
	}
	if !bytes.Equal(renewed(t, img, Change{UserData: &windows}), img) {
		t.Error("the guest would run its user data again")
	}
}

// Release 1.2.0 wrote characters that YAML forbids, for which cloud-init ignores the whole meta-data.
func TestRenewRepairsForbiddenCharacters(t *testing.T) {
	keys := []string{otherKey + "\u009f"}
	meta := "instance-id: \"a-1\"\nlocal-hostname: \"a\"\npublic-keys:\n  - \"" + keys[0] + "\"\n"
	img := padded(iso("cidata", []file{{"meta-data", []byte(meta)}}), blockBytes)
	for _, c := range []Change{{Keys: &keys}, {Identity: "b-1"}} {
		if got := contents(t, renewed(t, img, c))["meta-data"]; !strings.Contains(got, otherKey+`\x9F"`) {
			t.Errorf("%+v: %q", c, got)
		}
	}
}
