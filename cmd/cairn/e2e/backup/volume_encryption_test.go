package backup_test

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// Import and restore can create an encrypted volume. The same cluster checks the commands that
// accept a header and set a passphrase.
func TestImportAndRestoreEncrypt(t *testing.T) {
	t.Parallel()
	n := testkit.Shared(t)
	base := n.Beside("")
	img, repo := bytes.Repeat([]byte("in clear"), 1<<17), filepath.Join(base, "repo")
	if err := os.WriteFile(filepath.Join(base, "img"), img, 0o600); err != nil {
		t.Fatal(err)
	}
	n.OK("volume", "import", "--encrypt", "v", filepath.Join(base, "img"))
	n.Fails("--no-encrypt", "volume", "backup", "v", repo)
	if _, err := os.Stat(repo); err == nil {
		t.Error("a refused backup has created a repository")
	}
	n.Fails("there is no repository ofsite", "volume", "backup", "v", "ofsite", "--no-encrypt")
	n.OK("volume", "backup", "v", repo, "--no-encrypt")
	n.OK("volume", "restore", repo, "v", "r", "--encrypt=default")
	n.OK("volume", "restore", repo, "v", "same")
	n.OK("volume", "restore", repo, "v", "plain", "--no-encrypt")
	n.Fails("no host has an encryption key \"other\"", "volume", "restore", repo, "v", "x", "--encrypt=other")
	n.OK("repo", "add", "nas", repo, "--hosts", "all", "--no-encrypt")
	n.OK("snapshot", "create", "v@s")
	n.OK("vm", "create", "web", "--volume", "same")
	for _, args := range [][]string{
		{"backup", "create", "v", repo}, {"backup", "create", "v", "nas"}, {"vm", "backup", "create", "web", repo}, {"vm", "backup", "create", "web", "nas"},
		{"volume", "export", "v", "-"}, {"volume", "export", "v@s", n.Beside("v.raw")}, {"backup", "export", "nas", "v", n.Beside("v.raw")},
		{"backup", "restore", "nas", "v", "--into", "plain"},
	} {
		n.Fails("allow an unencrypted copy with --no-encrypt", args...)
	}
	n.OK("backup", "restore", "nas", "v", "--into", "plain", "--no-encrypt")
	n.OK("volume", "trust", "r", "--header")
	n.Refuses("is not encrypted", "volume", "trust", "plain", "--header")
	for name, key := range map[string]string{"v": "default", "r": "default", "same": "default", "plain": ""} {
		if v := testkit.Decode[health.Volume](t, n.OK("volume", "show", name, "-o", "json")); v.Key != key {
			t.Errorf("%s is encrypted with %q, not %q", name, v.Key, key)
		}
		if !bytes.Equal(n.Image(name), img) {
			t.Errorf("%s does not hold the image", name)
		}
	}
	short := filepath.Join(base, "short")
	if err := os.WriteFile(short, []byte("a\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, args := range [][]string{
		{"repo", "encrypt", repo, "--volatile"},
		{"repo", "passphrase", repo, "--new-passphrase-file", short},
		{"repo", "add", "new", filepath.Join(base, "new"), "--hosts", "all"},
	} {
		n.Refuses("fewer than 12 characters", append(args, "--passphrase-file", short)...)
		n.OK(append(args, "--passphrase-file", short, "--allow-short-passphrase")...)
	}
}
