package vm

import (
	"os"
	"path/filepath"
	"testing"
)

// No shell expands the tilde in --ssh-key=~/key.pub.
func TestSeedFilesMayStartWithATilde(t *testing.T) {
	home := t.TempDir()
	t.Setenv("HOME", home)
	for name, content := range map[string]string{"user": "#cloud-config\n",
		"key.pub": "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA root\n"} {
		if err := os.WriteFile(filepath.Join(home, name), []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	flags := seedFlags{keys: []string{"~/key.pub"}, userData: "~/user"}
	if keys, userData, err := flags.read(); err != nil || len(keys) != 1 || len(userData) == 0 {
		t.Errorf("%q, %q, %v", keys, userData, err)
	}
}
