package vault

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// A key file that was restored through an editor or a password manager holds the same key.
func TestKeyFileSurvivesEditors(t *testing.T) {
	k := Key{Name: Default, File: filepath.Join(t.TempDir(), "key")}
	key, want := string(NewKey()), ""
	for _, saved := range []string{key, "\ufeff" + key, "\r\n\r\n    " + key, key + "\nof the garage\n",
		"\xff\xfe" + strings.Join(strings.Split(key, ""), "\x00") + "\x00"} {
		if err := os.WriteFile(k.File, []byte(saved), 0o600); err != nil {
			t.Fatal(err)
		}
		got, err := k.Fingerprint()
		if want == "" {
			want = got
		}
		if err != nil || got != want {
			t.Errorf("%q: fingerprint %s, want %s: %v", saved, got, want, err)
		}
	}
}
