package config

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"
)

func TestNBDGroupReachesTheSocketUnderAStrictUmask(t *testing.T) {
	defer syscall.Umask(syscall.Umask(0o077))
	for group, mode := range map[string]os.FileMode{"": 0o700, "kvm": 0o711} {
		root := t.TempDir()
		h := Host{Dir: filepath.Join(root, "cairn", "host"), NBDGroup: group}
		if err := h.MakeDir(); err != nil {
			t.Fatal(err)
		}
		for dir, want := range map[string]os.FileMode{root: 0o700, filepath.Dir(h.Dir): mode, h.Dir: mode} {
			if st, err := os.Stat(dir); err != nil || st.Mode().Perm() != want {
				t.Errorf("group %q: %s does not have mode %v: %v", group, dir, want, err)
			}
		}
	}
}
