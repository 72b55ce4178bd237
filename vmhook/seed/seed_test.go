package seed

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/proto/status"
)

const key = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAILkpcPVq0mVxu3gTGRSNVT2m2EGO9dJSdtr/vYrSKt6J anna: \"x\"@laptop"

// isoinfo finds the label and the files, whatever their length.
func TestImageIsReadableByIsoinfo(t *testing.T) {
	testenv.Programs(t, "isoinfo")
	const meta = "instance-id: \"web-1\"\nlocal-hostname: \"web\"\npublic-keys:\n  - \"ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAILkpcPVq0mVxu3gTGRSNVT2m2EGO9dJSdtr/vYrSKt6J anna: \\\"x\\\"@laptop\"\n"
	img := filepath.Join(t.TempDir(), "seed.iso")
	tool := func(name string, args ...string) string {
		t.Helper()
		out, err := exec.Command(name, args...).Output()
		if err != nil {
			t.Fatalf("%s %v: %v", name, args, err)
		}
		return string(out)
	}
	for _, n := range []int{1, sector, sector + 1, userDataMax} {
		s := Seed{Instance: "web-1", Hostname: "web", Keys: []string{key}, UserData: bytes.Repeat([]byte("#"), n)}
		if err := os.WriteFile(img, s.Image(), 0o600); err != nil {
			t.Fatal(err)
		}
		if is := tool("isoinfo", "-d", "-i", img); !strings.Contains(is, "Volume id: cidata\n") {
			t.Errorf("isoinfo: %s", is)
		}
		if is := tool("isoinfo", "-f", "-i", img); is != "/META-DATA;1\n/USER-DATA;1\n" {
			t.Errorf("files: %q", is)
		}
		if is := tool("isoinfo", "-x", "/USER-DATA;1", "-i", img); is != string(s.UserData) {
			t.Errorf("%d bytes of user data are read as %d", n, len(is))
		}
		if is := tool("isoinfo", "-x", "/META-DATA;1", "-i", img); is != meta {
			t.Errorf("meta data: %s", is)
		}
	}
}

func TestPossibleValidatesSeed(t *testing.T) {
	for name, ok := range map[string]bool{"web": true, "web.example.net": true, "7": true, "": false, "my web": false, "-a": false, "a..b": false, strings.Repeat("a", 64): false, "a\nb": false} {
		if err := (Seed{Hostname: name}).Possible(); (err == nil) != ok {
			t.Errorf("host name %q: %v", name, err)
		}
	}
	for _, vm := range []string{"web", "acme.web_1", "a-", "x._"} {
		if err := (Seed{Hostname: HostnameOf(vm)}).Possible(); err != nil {
			t.Errorf("VM %s: %v", vm, err)
		}
	}
	if err := (Seed{Hostname: "web", UserData: make([]byte, userDataMax+1)}).Possible(); status.Of(err) != status.TooBig {
		t.Errorf("too much user data: %v", err)
	}
}

func TestParseKeys(t *testing.T) {
	for _, end := range []string{"\n", "\r\n", "\r", "\r\n\n"} {
		if keys, err := ParseKeys([]byte(key + end + "# mine" + end + key)); err != nil || len(keys) != 2 || keys[0] != key || keys[1] != key {
			t.Errorf("lines that end with %q: %q, %v", end, keys, err)
		}
	}
	for text, says := range map[string]string{"": "no public SSH key", "hello": "not a valid public SSH key", "-----BEGIN OPENSSH PRIVATE KEY-----\nb3Bl": "private",
		"---- BEGIN SSH2 PUBLIC KEY ----\nAAAA": "ssh-keygen -i", key + " me" + key: "several SSH keys"} {
		if _, err := ParseKeys([]byte(text)); err == nil || !strings.Contains(err.Error(), says) {
			t.Errorf("%q: %v", text, err)
		}
	}
}

func TestCommentDoesNotDecideWhetherAKeyWorks(t *testing.T) {
	for comment, want := range map[string]string{"jürgen 🔑\t#a: b": "jürgen 🔑\t#a: b", "j\xfcrgen": "j\ufffdrgen", "groÃ\u009fe": "groÃ\ufffde", "a\x00\x7f\u2028\uffffb": "a\ufffd\ufffd\ufffd\ufffdb"} {
		if keys, err := ParseKeys([]byte(key + comment)); err != nil || keys[0] != key+want {
			t.Errorf("%q: %q, %v", comment, keys, err)
		}
	}
	if _, err := ParseKeys([]byte("command=\"/home/j\xfcrgen/run\" " + key)); status.Of(err) != status.Invalid {
		t.Errorf("an option that is not UTF-8: %v", err)
	}
}

// Whatever Possible accepts can be read and changed again.
func TestKeysSurviveTheSeed(t *testing.T) {
	for _, comment := range []string{"\u009f\u0085\x7f\ufffe", "\n%TAG ! a\n", " '\"\\ 🔑"} {
		s := Seed{Instance: "a-1", Hostname: "no", Keys: []string{key + comment}}
		img := padded(s.Image(), blockBytes)
		if found := s.Differences(img); s.Possible() != nil || found != nil || strings.ContainsFunc(contents(t, img)["meta-data"], forbidden) {
			t.Fatalf("%q: %q", found, contents(t, img))
		}
		renewed(t, renewed(t, img, Change{Keys: &[]string{otherKey}}), Change{Keys: &s.Keys})
	}
	for _, filler := range []string{",", "\x01"} {
		if err := (Seed{Hostname: "a", Keys: slices.Repeat([]string{key + strings.Repeat(filler, 8000)}, keysMax/2)}).Possible(); status.Of(err) != status.TooBig {
			t.Errorf("keys full of %q, which could not be read back: %v", filler, err)
		}
	}
}
