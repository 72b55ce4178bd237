package config

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/docs/samples"
)

// sampleWith writes a sample configuration with one replacement, and returns its path.
func sampleWith(t *testing.T, name, old, changed string) string {
	t.Helper()
	b, err := samples.Files.ReadFile(name)
	if err != nil {
		t.Fatal(err)
	}
	text := strings.Replace(string(b), old, changed, 1)
	if text == string(b) && old != "" {
		t.Fatalf("%s has no %q", name, old)
	}
	path := filepath.Join(t.TempDir(), name)
	write(t, path, text)
	return path
}

// The kind of a file is inferred from the majority of its keys, and the error names the invalid
// setting.
func TestConfigCheckNamesWhatIsWrong(t *testing.T) {
	for _, c := range []struct{ file, old, changed, says string }{
		{"host.toml", "control =", "contrl =", "contrl is not a setting"},
		{"host.toml", "rack = ", "[lables]\nrack = ", "lables is not a setting"},
		{"host.toml", "size =", "sise =", "store.sise is not a setting"},
		{"host.toml", "control =", "contrl = \"\"\nconrol =", "contrl, conrol are not settings"},
		{"meta.toml", "cluster =", "clutser =", "clutser is not a setting"},
		{"meta.toml", "id   =", "name =", "peer.name is not a setting"},
		{"host.toml", "host-1", "Host-1", `"Host-1" is not a valid host name`},
		{"host.toml", ":7111", ":71111", "control: 10.0.0.1:71111 needs a port"},
		{"host.toml", ":7111", ":7110", `data = "10.0.0.1:7110" and control = "10.0.0.1:7110" use the same port`},
		{"host.toml", "10.0.0.1:7112", "[::]:7111", `control = "10.0.0.1:7111" and metrics = "[::]:7111" use the same port`},
		{"host.toml", "10.0.0.3:7100", "10.0.0.3:0x1", "meta: 10.0.0.3:0x1 needs a port"},
		{"meta.toml", ":7102", ":7101", `raft = "10.0.0.1:7101" and metrics`},
		{"host.toml", "[[store]]", "[[store]]\npath = \"/var/lib/cairn/host/store-1\"\n[[store]]", "two stores have the path"},
	} {
		file := sampleWith(t, c.file, c.old, c.changed)
		kind, err := KindOf(file)
		if err == nil {
			_, err = kind.Load(file)
		}
		if err == nil || !strings.Contains(err.Error(), c.says) {
			t.Errorf("%s with %s: %v, not %q", c.file, c.changed, err, c.says)
		}
	}
}

// The check reports settings that are valid but do not fit this machine.
func TestConfigCheckKnowsThisMachine(t *testing.T) {
	for _, c := range []struct{ file, old, changed, says string }{
		{"meta.toml", "10.0.0.1:7102", "192.0.2.7:7102", "it does not have the address 192.0.2.7 (metrics)"},
		{"meta.toml", `"10.0.0.1:7100`, `"127.0.0.1:7109`, "api and raft are 127.0.0.1:7109 and 10.0.0.1:7101, but according to its [[peer]] entry the other nodes expect meta-1 at 10.0.0.1:7100"},
		{"meta.toml", "cluster =", "http_cert = '/dev/null'\nhttp_key = '/dev/null'\ncluster =", "http_cert and http_key cannot be used"},
		{"host.toml", "500G", "900000T", "needs 900000 TiB"},
		{"host.toml", "/var/lib/cairn/host/store-1", "/dev/nowhere", "it has no device /dev/nowhere"},
	} {
		file := sampleWith(t, c.file, c.old, c.changed)
		kind, err := KindOf(file)
		if err != nil {
			t.Fatal(err)
		}
		here, err := kind.Load(file)
		if err != nil || !strings.Contains(strings.Join(here, "\n"), c.says) {
			t.Errorf("%s with %s: %v %q, not %q", c.file, c.changed, err, here, c.says)
		}
	}
}
