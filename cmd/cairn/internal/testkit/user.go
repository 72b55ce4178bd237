package testkit

import (
	"os"
	"path/filepath"
	"strings"

	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/local"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/netplane/keyring"
)

// WithKey returns a key ring with the key from a directory and this cluster's trust list, without
// which a client would refuse to connect.
func (c *Cluster) WithKey(folder ...string) *keyring.Ring {
	c.T.Helper()
	dir := c.T.TempDir()
	if _, err := keyring.Open(filepath.Join(folder...)); err != nil { // creates a key if there is none
		c.T.Fatal(err)
	}
	for name, from := range map[string]string{"key.pem": filepath.Join(folder...), "trust.json": filepath.Join(c.Dir, "identity", "meta-1")} {
		b, err := os.ReadFile(filepath.Join(from, name))
		if err == nil {
			err = os.WriteFile(filepath.Join(dir, name), b, 0o600)
		}
		if err != nil {
			c.T.Fatal(err)
		}
	}
	r, err := keyring.Open(dir)
	if err != nil {
		c.T.Fatal(err)
	}
	return r
}

// User is a user who has logged in to a cluster, normally one of a tenant with quotas.
type User struct {
	*Cluster
	home string
	Meta *metaclient.Client // with the user's credential
}

// LoggedIn adds a user with the flags of `cairn user add`, and logs that user in.
func (c *Cluster) LoggedIn(name string, flags ...string) User {
	c.T.Helper()
	u := User{Cluster: c, home: c.T.TempDir()}
	u.Want("", "login", c.OK(append([]string{"user", "add", name}, flags...)...))
	layout, err := local.Open(c.Dir)
	c.Must(err)
	logins, err := filepath.Glob(filepath.Join(u.home, ".config", "cairn", "logins", "*", "login.json"))
	if err != nil || len(logins) != 1 {
		c.T.Fatal(logins, err)
	}
	keys, err := keyring.Open(filepath.Dir(logins[0]))
	c.Must(err)
	u.Meta = metaclient.New(metaclient.Config{Addrs: layout.MetaAddrs(), Keys: keys})
	c.T.Cleanup(func() { _ = u.Meta.Close() })
	return u
}

// As runs a command as the user.
func (u User) As(args ...string) Result {
	return Run(u.T, "env", append([]string{"HOME=" + u.home, "XDG_CONFIG_HOME=", Binary(u.T)}, args...)...)
}

// Want requires a command of the user to succeed or, if says is not empty, to fail with just that message.
func (u User) Want(says string, args ...string) {
	u.T.Helper()
	if r := u.As(args...); (r.Status == 0) != (says == "") || !strings.Contains(r.Err, says) || says != "" && strings.Contains(strings.TrimSpace(r.Err), "\n") {
		u.T.Fatalf("%v: status %d: %s", args, r.Status, r.Err)
	}
}
