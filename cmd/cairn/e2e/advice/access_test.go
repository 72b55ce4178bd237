package advice_test

import (
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

func requireAuthentication(c *testkit.Cluster) {
	c.OK("secure")
	testkit.Until(c.T, "authentication is required", func() bool { return c.Cairn("secure", "--require").Status == testkit.ExitOK })
}

// logIn makes the following commands those of a new user, who connects over TCP.
func logIn(c *testkit.Cluster, token string) {
	c.T.Setenv("XDG_CONFIG_HOME", c.T.TempDir())
	testkit.Tool(c.T, c.Program, "login", token)
}

func TestLongRevokedUser(t *testing.T) {
	testenv.Long(t)
	c := start(t, 1, 1)
	requireAuthentication(c)
	asRoot := func(args ...string) string {
		return testkit.Tool(t, "env", append([]string{"XDG_CONFIG_HOME=" + t.TempDir(), c.Program, "--meta", c.MetaAddrs()}, args...)...)
	}
	logIn(c, asRoot("user", "add", "ann"))
	asRoot("user", "rm", "ann")
	a := c.AwaitFinding("not-permitted")
	token := asRoot(append(a.Command("user add"), "ann")...)
	testkit.Tool(t, c.Program, append(a.Command("login"), token)...)
	c.AwaitRecovery()
}

// startUnadmitted runs a daemon that may never become ready, until stop is called.
func startUnadmitted(c *testkit.Cluster, name string) (stop func()) {
	d := c.Daemon(name)
	c.Must(d.Start())
	stop = func() { c.Must(d.Stop(syscall.SIGKILL)) }
	c.T.Cleanup(stop)
	return stop
}

// startWithOldKey replaces a daemon's key, and then starts it with the former one, as from an old image.
func startWithOldKey(c *testkit.Cluster, kind, name string) (stop func()) {
	c.Stop(name, syscall.SIGTERM)
	back := moveAway(c, filepath.Join(c.Dir, "identity", name))
	restartWith(c, name, "join_token", c.OK(kind, "token", "--for", name))
	c.AwaitRecovery()
	c.Stop(name, syscall.SIGTERM)
	edit(c, name, func(cfg machines.Config) { delete(cfg, "join_token") })
	back()
	return startUnadmitted(c, name)
}

func TestLongHostWithOutdatedKey(t *testing.T) {
	long(t)
	c := start(t, 1, 1)
	requireAuthentication(c)
	uri := createVolume(c, "v", 1)
	stop := startWithOldKey(c, "host", "host-1")
	a := c.AwaitFinding("host-key-refused", "set join_token")
	stop()
	restartWith(c, "host-1", "join_token", a.Run("host token"))
	c.AwaitRecovery()
	wantService(c, uri)
}

func TestLongNodeWithOutdatedKey(t *testing.T) {
	testenv.Long(t)
	c := start(t, 3, 1)
	requireAuthentication(c)
	logIn(c, c.OK("user", "add", "ann", "--role", "admin"))
	stop := startWithOldKey(c, "meta", "meta-3")
	a := c.AwaitFinding("meta-key-refused", "set join_token")
	stop()
	restartWith(c, "meta-3", "join_token", a.Run("meta token"))
	c.AwaitRecovery()
}

func TestLongNodeHasLostItsKey(t *testing.T) {
	testenv.Long(t)
	c := start(t, 3, 1)
	requireAuthentication(c)
	logIn(c, c.OK("user", "add", "ann", "--role", "admin"))
	c.Stop("meta-3", syscall.SIGTERM)
	c.Must(os.RemoveAll(filepath.Join(c.Dir, "identity", "meta-3")))
	stop := startUnadmitted(c, "meta-3")
	a := c.AwaitFinding("meta-key-unknown", "set join_token")
	stop()
	restartWith(c, "meta-3", "join_token", a.Run("meta token"))
	c.AwaitRecovery()
}

func TestLongAuditDestinationIsDown(t *testing.T) {
	long(t)
	c := start(t, 1, 0)
	socket := c.Beside("syslog")
	c.Start(configureHost(c, 1, fmt.Sprintf("audit_forward = %q", "unix://"+socket)))
	createVolume(c, "v", 1)
	c.AwaitFinding("audit-log", "check that destination")
	l, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: socket})
	c.Must(err)
	received := make(chan int64, 1)
	go func() {
		n, _ := io.Copy(io.Discard, l) // until it is closed
		received <- n
	}()
	c.AwaitRecovery()
	if c.Must(l.Close()); <-received == 0 {
		t.Error("no line was forwarded")
	}
}
