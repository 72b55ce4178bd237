package support

import (
	"archive/tar"
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/netplane/keyring"
)

// A support bundle contains no key, token or password, and keeps all other text.
func TestSecretsAreRemoved(t *testing.T) {
	key, err := keyring.NewKey()
	if err != nil {
		t.Fatal(err)
	}
	word, err := keyring.NewPortable()
	if err != nil {
		t.Fatal(err)
	}
	text := strings.Join([]string{
		`name = "host-1"`, `join_token = "hunter2"`, `  first_keys = 'hunter2'`, `AWS_SECRET_ACCESS_KEY=hunter2`, `"passphrase": "hunter2",`,
		`level=INFO msg="logged in" token=hunter2 host=host-2`, `repo = "https://ann:hunter2@backup.example/x"`, `http://127.0.0.1:1/#login=user/ann.hunter2`,
		`GET https://hunter2@a.example/x`, `GET https://ann:p@hunter2@a.example/x`, `err="Get \"https://a.example/disk.img?X-Amz-Signature=hunter2\": EOF"`,
		`sent Authorization: Bearer hunter2`, `key file: cairn-key-1 00c0ffee`,
		`somebody typed ` + word, string(key), `dir = "/var/lib/cairn"`,
	}, "\n")
	got := string(Clean([]byte(text)))
	for _, secret := range []string{"hunter2", "c0ffee", word, strings.Split(string(key), "\n")[1]} {
		if strings.Contains(got, secret) {
			t.Errorf("%q is still in\n%s", secret, got)
		}
	}
	for _, stays := range []string{`name = "host-1"`, `dir = "/var/lib/cairn"`, "host=host-2", "backup.example/x", "logged in", "a.example/disk.img", "EOF"} {
		if !strings.Contains(got, stays) {
			t.Errorf("%q is gone from\n%s", stays, got)
		}
	}
}

// The key of a cable is neither in the copy of its file nor in a log that quotes it, and a file that
// does not parse is left out.
func TestConfigurationsAreReducedToHarmlessSettings(t *testing.T) {
	dir := t.TempDir()
	var files []string
	for name, text := range map[string]string{
		"network.toml": "[[cable]]\nhost = \"host-1\"\nspine = \"spine-1\"\nkey = \"marker-of-the-cable\"\n",
		"host.toml":    "name = \"marker-of-the-host",
	} {
		files = append(files, filepath.Join(dir, name))
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	var out bytes.Buffer
	a := &archive{out: tar.NewWriter(&out)}
	logs := a.addConfigurations(append(files, "host.log"))
	a.add("host.log", []byte("the routing daemon refuses marker-of-the-cable"))
	got := out.String() + strings.Join(a.missing, "\n")
	if a.err != nil || len(logs) != 1 || len(a.missing) != 1 || strings.Contains(got, "marker") || !strings.Contains(got, `spine = "spine-1"`) {
		t.Errorf("%v, with the logs %v:\n%s", a.err, logs, got)
	}
}
