package metanode

import (
	"errors"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
	"github.com/cairnstore/cairn/proto/status"
)

var testAccount = account{uid: 2100070001, gid: 2100070002}

func succeed(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

// rootNode returns the files of a node that has run as root beside a host.
func rootNode(t *testing.T) (top string, cfg *config.MetaNode) {
	testenv.Root(t)
	top, err := os.MkdirTemp("/tmp", "cairn-node") // the account must be able to reach it
	succeed(t, err, os.Chmod(top, 0o755))
	t.Cleanup(func() { succeed(t, os.RemoveAll(top)) })
	for _, f := range []string{"meta/node.json", "meta/state/1.vlog", "identity/m/key.pem", "identity/h/key.pem", "other/file"} {
		path := filepath.Join(top, f)
		succeed(t, os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, []byte(f), 0o600))
	}
	return top, &config.MetaNode{ID: "m", Dir: top + "/meta", API: "127.0.0.1:7100"}
}

func wantOwner(t *testing.T, path string, want account, mode fs.FileMode) {
	t.Helper()
	st, err := os.Stat(path)
	succeed(t, err)
	if owner(st) != want || st.Mode().Perm() != mode {
		t.Errorf("%s belongs to %v with mode %o, want %v and %o", path, owner(st), st.Mode().Perm(), want, mode)
	}
}

func TestAdoptGivesAwayOnlyTheNodesFiles(t *testing.T) {
	top, cfg := rootNode(t)
	succeed(t, testAccount.adopt(cfg), testAccount.adopt(cfg))
	for _, dir := range []string{"/meta", "/identity/m"} {
		wantOwner(t, top+dir, account{0, testAccount.gid}, 0o770)
	}
	for _, file := range []string{"/meta/node.json", "/meta/state/1.vlog", "/identity/m/key.pem"} {
		wantOwner(t, top+file, testAccount, 0o600)
	}
	wantOwner(t, top+"/identity", account{}, 0o711)
	wantOwner(t, top+"/identity/h", account{}, 0o700)

	cfg.Dir = top + "/new/deeper/meta"
	succeed(t, testAccount.adopt(cfg))
	wantOwner(t, top+"/new", account{}, 0o711)
	wantOwner(t, top+"/new/deeper/identity/m", account{0, testAccount.gid}, 0o770)
}

func TestAdoptSaysWhyTheNodeStaysRoot(t *testing.T) {
	for why, change := range map[string]func(string, *config.MetaNode) error{
		"http_backups": func(_ string, c *config.MetaNode) error { c.HTTPBackups = "/mnt"; return nil },
		"chmod o+x":    func(top string, _ *config.MetaNode) error { return os.Chmod(top, 0o750) },
		"chown root":   func(top string, _ *config.MetaNode) error { return os.Chown(top, testAccount.uid, 0) },
		"meta/host is": func(_ string, c *config.MetaNode) error { return os.Mkdir(c.Dir+"/host", 0o700) },
		"raft.db is":   func(top string, c *config.MetaNode) error { return os.Symlink(top+"/other/file", c.Dir+"/raft.db") },
		"/other` allows": func(top string, c *config.MetaNode) error {
			c.Dir = top + "/link"
			return errors.Join(os.Mkdir(top+"/other/meta", 0o700), os.Symlink("other/meta", c.Dir))
		},
	} {
		top, cfg := rootNode(t)
		succeed(t, change(top, cfg))
		if err := testAccount.adopt(cfg); err == nil || !strings.Contains(err.Error(), why) {
			t.Errorf("%s: %v", why, err)
		}
		wantOwner(t, top+"/meta/node.json", account{}, 0o600)
	}
}

// Root follows no link in a directory that the node's user can write, and the link is no reason to stay root.
func TestRootFollowsNoLinkInTheNodesDirectory(t *testing.T) {
	top, cfg := rootNode(t)
	other := top + "/other/file"
	succeed(t, testAccount.adopt(cfg), checkNoLinks(cfg), os.WriteFile(cfg.Dir+"/state/later", nil, 0o600))
	for name, to := range map[string]string{"/move.json.new": other, "/state/dir": top + "/other"} {
		succeed(t, os.Symlink(to, cfg.Dir+name), os.Lchown(cfg.Dir+name, testAccount.uid, testAccount.gid))
	}
	succeed(t, testAccount.adopt(cfg), testAccount.ownContents(cfg.Dir, false), os.Symlink(cfg.Dir+"/move.json.new", top+"/cert"))
	wantOwner(t, cfg.Dir+"/state/later", testAccount, 0o600)
	if err := checkNoLinks(cfg); !errors.Is(err, status.Permission) {
		t.Errorf("a start as root: %v", err)
	}
	if err := cfg.SaveMove(config.NodeMove{}); err == nil {
		t.Error("the move was written through a link")
	}
	for _, path := range []string{cfg.Dir + "/move.json.new", cfg.Dir + "/state/dir/file", top + "/cert"} {
		if b, err := testAccount.readFor(path); err == nil {
			t.Errorf("the helper read %q through %s", b, path)
		}
	}
	succeed(t, os.Link(other, cfg.Dir+"/hard"))
	if err := testAccount.ownContents(cfg.Dir, false); !errors.Is(err, status.Permission) {
		t.Errorf("a hard link: %v", err)
	}
	wantOwner(t, other, account{}, 0o600)
	if b, err := testAccount.readFor(cfg.Dir + "/hard"); err == nil {
		t.Errorf("the helper read %q through a hard link", b)
	}
	succeed(t, os.Remove(cfg.Dir+"/hard"))
	if b, err := testAccount.readFor(other); err != nil || string(b) != "other/file" {
		t.Errorf("the file outside holds %q: %v", b, err)
	}
}

// An administrator may have given the directory of the console's key to the node's user.
func TestHelperFollowsNoLinkInAnyDirectoryOfTheUser(t *testing.T) {
	top, _ := rootNode(t)
	tls := top + "/tls"
	succeed(t, os.Mkdir(tls, 0o700), os.Chown(tls, testAccount.uid, 0), os.WriteFile(tls+"/cert", []byte("cert"), 0o600),
		os.Symlink(top+"/identity/h/key.pem", tls+"/key"))
	if b, err := testAccount.readFor(tls + "/key"); err == nil {
		t.Errorf("the helper read %q", b)
	}
	if b, err := testAccount.readFor(tls + "/cert"); err != nil || string(b) != "cert" {
		t.Errorf("a file of root's in that directory holds %q: %v", b, err)
	}
}

// The default profile needs no AWS_PROFILE.
func TestNodeStaysRootForAFileOfS3Credentials(t *testing.T) {
	top, cfg := rootNode(t)
	cfg.HTTPBackups = "s3://bucket"
	t.Setenv("AWS_SHARED_CREDENTIALS_FILE", top+"/other/file")
	if err := testAccount.adopt(cfg); err == nil || !strings.Contains(err.Error(), "AWS_SHARED_CREDENTIALS_FILE") {
		t.Errorf("got %v", err)
	}
}

func TestFormerAPINamesNoOtherSocket(t *testing.T) {
	cfg := &config.MetaNode{Dir: t.TempDir(), API: "10.0.0.2:7100"}
	for former, want := range map[string]string{"10.0.0.1:7100": "10.0.0.1:7100", "10.0.0.2:7111": "", "/../a:7100": "", "": ""} {
		succeed(t, cfg.SaveMove(config.NodeMove{Former: former}))
		if got := formerAPI(cfg); got != want {
			t.Errorf("%q: got %q, want %q", former, got, want)
		}
	}
}

// A repaired node serves the local sockets of its predecessor.
func TestKeptSocketOutlivesItsListeners(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	succeed(t, err)
	s := keepSocket(l)
	first := s.listen()
	succeed(t, first.Close())
	if _, err := first.Accept(); !errors.Is(err, net.ErrClosed) {
		t.Errorf("a closed listener: %v", err)
	}
	client, err := net.Dial("tcp", l.Addr().String())
	succeed(t, err)
	served, err := s.listen().Accept()
	succeed(t, err)
	succeed(t, client.Close(), served.Close(), l.Close())
}
