package config

import (
	"os"
	"path/filepath"
	"testing"
)

// A configuration file may have a byte order mark, CRLF line ends or UTF-16 encoding.
func TestLoadAcceptsEditorEncodings(t *testing.T) {
	const plain = "id = \"m\"\r\ndir = \"/d\"\r\ncluster = \"c\"\r\n"
	var wide []byte
	for _, b := range []byte(plain) {
		wide = append(wide, b, 0)
	}
	for what, text := range map[string]string{"a mark": "\ufeff" + plain, "UTF-16": "\xff\xfe" + string(wide)} {
		path, c := filepath.Join(t.TempDir(), "meta.toml"), MetaNode{}
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if err := Load(path, &c); err != nil || c.ID != "m" || c.Cluster != "c" {
			t.Errorf("%s: %+v, %v", what, c, err)
		}
	}
}

func TestOmittedIsolationIsRequired(t *testing.T) {
	for line, want := range map[string]bool{"": true, "require_vm_isolation = true": true, "require_vm_isolation = false": false} {
		path, c := filepath.Join(t.TempDir(), "host.toml"), Host{}
		if err := os.WriteFile(path, []byte(line+"\nname = \"h\"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
		if err := Load(path, &c); err != nil || c.MustIsolate() != want {
			t.Errorf("%q: %v, %v", line, c.MustIsolate(), err)
		}
	}
}

const hostToml = `
name = "h"
dir = "/d"
cluster = "c"
meta = ["127.0.0.1:1"]
data = "127.0.0.1:2"
control = "127.0.0.1:3"
nbd_mode = "0666"
nbd_owner = "root"
nbd_group = "12"
nbd_default = "boot"
[[store]]
path = "/d/s"
[nbd_tcp]
listen = "10.0.0.1:10809"
cert = "c"
key = "k"
ca = "a"
[[nbd_tcp.client]]
name = "web"
volumes = ["db", "tenant-a.*"]
[[nbd_tcp.client]]
name = "backup"
volumes = ["*"]
read_only = true
`

const goodNetwork = `
protocol = "bgp"
range = ["10.255.0.0/16"]
[[node]]
name = "host-1"
asn = 4200000001
addrs = ["10.255.0.1"]
[[node]]
name = "host-2"
asn = 4200000002
addrs = ["10.255.0.2"]
[[node]]
name = "spine-1"
spine = true
asn = 4200001001
addrs = ["10.255.1.1"]
[[cable]]
host = "host-1"
host_link = "s1"
spine = "spine-1"
spine_link = "h1"
key = "secret"
[[cable.end]]
host = "10.101.1.1"
spine = "10.101.1.0"
[[cable]]
host = "host-2"
host_link = "s1"
spine = "spine-1"
spine_link = "h2"
[[cable.end]]
host = "10.101.2.1"
spine = "10.101.2.0"
`

func hostFile(dir, data, network string) string {
	return `name = "host-1"
dir = "` + dir + `"
cluster = "c"
meta = ["10.255.0.1:7002,10.101.1.1:7002", "10.255.0.2:7002"]
data = "` + data + `"
control = "10.255.0.1:7001"
[[store]]
path = "` + dir + `/store"
[network]
topology = "` + dir + `/network.toml"
` + network
}

func write(t *testing.T, path, text string) {
	t.Helper()
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}
