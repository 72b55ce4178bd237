// Package command holds what all of cairn's commands share: the connection to the selected cluster
// (Cluster), common flags, messages and progress on standard error, and usage errors.
package command

import (
	"context"
	"errors"
	"net"
	"os"
	"os/user"
	"path/filepath"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/backupops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/userops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/local"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/meta/restores"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// Wait is the timeout of a command that does little work.
const Wait = 30 * time.Second

// GiveUp is how long a command waits for a metadata leader before it fails and names the
// unreachable nodes. It is longer than an election takes.
const GiveUp = 4500 * time.Millisecond

// Cluster selects the cluster that a command works on, from the global flags --dir and --meta.
type Cluster struct {
	Dir, Meta string

	login  *userops.Login // used by the last session; nil if none
	detach bool           // the flag that AsTask adds
}

// LocalDir returns the directory of the local cluster.
func (c *Cluster) LocalDir() string {
	if c.Dir == "" {
		return local.DefaultDir()
	}
	return backupops.AtHome(c.Dir)
}

// PreferDir drops Meta if Dir holds a cluster with other addresses.
func (c *Cluster) PreferDir() {
	if c.Meta == "" || c.Dir == "" {
		return
	}
	l, err := local.Open(c.LocalDir())
	if err == nil && !slices.ContainsFunc(l.MetaAddrs(), func(addr string) bool { return strings.Contains(c.Meta, addr) }) {
		c.Meta = ""
	}
}

// Addrs returns the addresses of the cluster's metadata nodes.
func (c *Cluster) Addrs() ([]string, error) {
	if c.Meta != "" {
		addrs := strings.FieldsFunc(c.Meta, func(r rune) bool { return r == ',' || unicode.IsSpace(r) })
		if len(addrs) == 0 {
			addrs = []string{""}
		}
		for _, a := range addrs {
			if _, _, err := net.SplitHostPort(a); err != nil {
				return nil, Usagef("--meta %s: %q is not host:port; separate several addresses with commas (10.0.0.1:7100,10.0.0.2:7100)", c.Meta, a)
			}
		}
		return addrs, nil
	}
	l, err := local.Open(c.LocalDir())
	if err != nil {
		return nil, err
	}
	return l.MetaAddrs(), nil
}

// Login returns the user's credential for the cluster, or nil if there is none.
func (c *Cluster) Login() (*userops.Login, error) {
	l, err := c.SavedLogin()
	if err != nil || l == nil && (c.Meta == "" || os.Getuid() == 0) {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(context.Background(), Wait)
	defer cancel()
	if l != nil {
		return l.Confirm(ctx)
	}
	addrs, err := c.Addrs()
	if err != nil {
		return nil, err
	}
	return userops.LoginHere(ctx, addrs)
}

// SavedLogin is like Login, but does not ask a metadata node on this machine for a credential.
func (c *Cluster) SavedLogin() (*userops.Login, error) {
	if c.Meta == "" {
		if _, err := local.Open(c.LocalDir()); c.Dir != "" || status.Of(err) != status.NotFound {
			return nil, nil
		}
		if l, err := userops.FindLogin(nil); l != nil || err != nil {
			return l, err
		}
		if c.Meta = strings.Join(config.MetaHere(config.SystemDir), ","); c.Meta == "" {
			return nil, nil
		}
	}
	addrs, err := c.Addrs()
	if err != nil {
		return nil, err
	}
	return userops.FindLogin(addrs)
}

// UsedLogin returns the credential of the last session, or nil if it had none.
func (c *Cluster) UsedLogin() *userops.Login { return c.login }

// NewSession returns a session with the metadata nodes at addrs that reports to standard error. The
// caller closes its Meta client. login may be nil.
func NewSession(addrs []string, login *userops.Login, GiveUp time.Duration) *admin.Session {
	return newSession(addrs, login, GiveUp, login.Restores(Log("text")))
}

func newSession(addrs []string, login *userops.Login, giveUp time.Duration, filter *restores.Filter) *admin.Session {
	cfg := metaclient.Config{Addrs: addrs, Who: Who(), GiveUp: giveUp, DialOptions: filter.DialOptions()}
	if login != nil {
		cfg.Keys = login.Keys
	}
	return &admin.Session{Meta: metaclient.New(cfg), Who: Who(), Say: Say, Progress: func(what string, total int64) admin.Progress { return NewBar(what, total) }}
}

// Connect opens a session; the caller closes it.
func (c *Cluster) Connect() (*admin.Session, error) {
	if l, err := c.Login(); l != nil || err != nil {
		if err != nil {
			return nil, err
		}
		c.login = l
		return NewSession(l.Meta, l, GiveUp), nil
	}
	addrs, err := c.Addrs()
	if err != nil {
		return nil, err
	}
	if c.Meta == "" {
		// Report a stopped local cluster immediately instead of after a timeout.
		up, err := local.IsUp(c.LocalDir())
		if err != nil {
			return nil, err
		}
		if !up {
			return nil, status.Errorf(status.Unavailable, "the cluster in %s is not up; start it with `cairn up --dir %s`", c.LocalDir(), ids.ShellWord(c.LocalDir()))
		}
	} else if dir, err := os.UserConfigDir(); err == nil {
		return newSession(addrs, nil, GiveUp, restores.WithoutLogin(filepath.Join(dir, "cairn", "restores"), addrs, Log("text"))), nil
	}
	return NewSession(addrs, nil, GiveUp), nil
}

// Who returns user@machine, which identifies the caller in the event log.
func Who() string {
	name := "unknown"
	if u, err := user.Current(); err == nil {
		name = u.Username
	}
	if h, err := os.Hostname(); err == nil {
		name += "@" + h
	}
	return name
}

// With runs f with a session and a deadline.
func (c *Cluster) With(ctx context.Context, wait time.Duration, f func(ctx context.Context, s *admin.Session) error) (err error) {
	s, err := c.Connect()
	if err != nil {
		return err
	}
	defer func() {
		if err := c.login.Remember(s.Meta.Addresses()); err != nil {
			Say("cannot save the new addresses of the metadata nodes in your login: %v", err)
		}
		err = errors.Join(err, s.Meta.Close())
	}()
	s.TaskOptions.Detach, s.Repeat = c.detach, RepeatOf(ctx)
	ctx, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	return f(ctx, s)
}

// Run returns a cobra RunE that calls f with a session and the timeout wait.
func (c *Cluster) Run(wait time.Duration, f func(ctx context.Context, s *admin.Session, args []string) error) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		return c.With(cmd.Context(), wait, func(ctx context.Context, s *admin.Session) error { return f(ctx, s, args) })
	}
}

// Forever runs f with a session and no deadline. Ctrl-C ends it without an error.
func (c *Cluster) Forever(ctx context.Context, f func(ctx context.Context, s *admin.Session) error) error {
	err := c.With(ctx, Long, f)
	if ctx.Err() != nil {
		return nil
	}
	return err
}
