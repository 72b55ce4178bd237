package config

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	nbdserver "github.com/cairnstore/cairn/nbd/server"
)

func TestNBDConfig(t *testing.T) {
	path := filepath.Join(t.TempDir(), "h.toml")
	load := func(text string) (*Host, error) {
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return LoadHost(path)
	}
	c, err := load(hostToml)
	if err != nil {
		t.Fatal(err)
	}
	if err := Write(path, c); err != nil {
		t.Fatal(err)
	}
	if c, err = LoadHost(path); err != nil { // round trip
		t.Fatal(err)
	}
	if s, err := c.socket("/s"); err != nil || s != (nbdserver.Socket{Path: "/s", Mode: 0o666, GID: 12}) {
		t.Errorf("socket %+v, %v", s, err)
	}
	if c.NBDDefault != "boot" || len(c.NBDTCP.Clients) != 2 {
		t.Errorf("%+v %+v", c.NBDServer, c.NBDTCP)
	}
	who := func(names ...string) nbdserver.Identity { return nbdserver.Identity{Names: names} }
	for _, x := range []struct {
		who    nbdserver.Identity
		export string
		want   nbdserver.Access
	}{
		{who("web"), "db", nbdserver.AccessFull},
		{who("web"), "db@monday", nbdserver.AccessFull},
		{who("x", "web"), "tenant-a.1", nbdserver.AccessFull},
		{who("web"), "tenant-b.1", nbdserver.AccessNone},
		{who("web"), "dbx", nbdserver.AccessNone},
		{who("backup"), "db", nbdserver.AccessRead},
		{who("backup", "web"), "db", nbdserver.AccessFull},
		{who("somebody"), "db", nbdserver.AccessNone},
		{who(), "db", nbdserver.AccessNone},
		{nbdserver.Identity{Local: true}, "anything", nbdserver.AccessFull},
	} {
		if got := c.Allow(x.who, x.export); got != x.want {
			t.Errorf("%+v to %s: %d, want %d", x.who, x.export, got, x.want)
		}
	}
	for says, change := range map[string][2]string{
		"beyond loopback":         {"cert = \"c\"\nkey = \"k\"\nca = \"a\"", ""},
		"cert, key and ca":        {"ca = \"a\"", ""},
		"not a valid mode":        {"0666", "rw"},
		"nbd_owner":               {`"root"`, `"nobody-of-this-name"`},
		"is not host:port":        {"10.0.0.1:10809", "10.0.0.1"},
		"only allowed at the end": {"tenant-a.*", "*-a"},
		"needs a name":            {`"web"`, `""`},
		"by their certificates":   {"listen = \"10.0.0.1:10809\"\ncert = \"c\"\nkey = \"k\"\nca = \"a\"", "listen = \"127.0.0.1:1\""},
		"is not a setting: check": {"nbd_mode", "nbd_moode"},
	} {
		if _, err := load(strings.Replace(hostToml, change[0], change[1], 1)); err == nil || !strings.Contains(err.Error(), says) {
			t.Errorf("%q for %q: %v, want %q", change[1], change[0], err, says)
		}
	}
}

func TestEmptyListAdmitsNoNBDClient(t *testing.T) {
	head, _, _ := strings.Cut(hostToml, "[nbd_tcp]")
	for list, want := range map[string]nbdserver.Access{
		"": nbdserver.AccessNone,
		"[[nbd_tcp.client]]\nname = \"*\"\nvolumes = [\"db\"]": nbdserver.AccessFull,
	} {
		path := filepath.Join(t.TempDir(), "h.toml")
		if err := os.WriteFile(path, []byte(head+"[nbd_tcp]\nlisten = \"127.0.0.1:10809\"\n"+list), 0o600); err != nil {
			t.Fatal(err)
		}
		c, err := LoadHost(path)
		if err != nil {
			t.Fatal(err)
		}
		for _, who := range []nbdserver.Identity{{}, {Names: []string{"web"}}} {
			if db, other := c.Allow(who, "db"), c.Allow(who, "other"); db != want || other != nbdserver.AccessNone {
				t.Errorf("with %q, %+v has the access %d and %d", list, who, db, other)
			}
		}
		if problems, err := fileKinds[0].Load(path); err != nil || strings.Contains(strings.Join(problems, ""), `name = "*"`) != (list == "") {
			t.Errorf("the check of %q: %q, %v", list, problems, err)
		}
	}
}

// The configured mode also applies to an NBD socket that was inherited from systemd.
func TestGivenSocketGetsItsMode(t *testing.T) {
	if path := os.Getenv("CAIRN_TEST_SOCKET"); path != "" { // the child
		c := &Host{NBDMode: "0606"}
		if l, err := c.ListenNBD(); err != nil || l.Addr().String() != path {
			t.Fatalf("%v, %v", l, err)
		}
		return
	}
	path := filepath.Join(t.TempDir(), "nbd.sock")
	l, err := nbdserver.ListenUnix(nbdserver.Socket{Path: path})
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	f, env, err := nbdserver.Bequeath(l, NbdSocketName)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	cmd := exec.Command(os.Args[0], "-test.run=^TestGivenSocketGetsItsMode$")
	cmd.Env, cmd.ExtraFiles = append(append(os.Environ(), env...), "CAIRN_TEST_SOCKET="+path), []*os.File{f}
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	if fi, err := os.Stat(path); err != nil || fi.Mode().Perm() != 0o606 {
		t.Errorf("mode %v, %v", fi.Mode(), err)
	}
}
