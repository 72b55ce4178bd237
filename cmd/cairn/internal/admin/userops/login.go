// This file stores and finds the credentials of `cairn login` on the local machine.

package userops

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/internal/text"
	"github.com/cairnstore/cairn/meta/access"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/meta/restores"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/status"
)

// Login is a user's credential for a cluster. It is stored in the user's configuration directory:
//
//	CONFIG/cairn/logins/CLUSTER/{login.json,key.pem,trust.json,restored.json}
type Login struct {
	Name    string        `json:"name"`
	Cluster string        `json:"cluster"`
	Meta    []string      `json:"meta"`
	Keys    *keyring.Ring `json:"-"`
	dir     string
}

func loginsDir() (string, error) {
	d, err := os.UserConfigDir()
	if err != nil {
		return "", status.Errorf(status.Invalid, "cannot determine where to store the credential: set HOME or XDG_CONFIG_HOME (%w)", err)
	}
	return filepath.Join(d, "cairn", "logins"), nil
}

// NewLogin generates a credential and registers it with a token. It stores the login in the new
// directory to, or with the user's other logins if to is empty.
func NewLogin(ctx context.Context, token, to string) (*Login, error) {
	t, err := keyring.ReadTicket(token)
	if err != nil {
		return nil, err
	}
	name, is := userName(t.Name)
	if !is {
		return nil, status.Errorf(status.Invalid, "this is a join token for a host: put it in join_token in the host's configuration, or create a user token with `cairn user add`")
	}
	return makeLogin(to, func(keys *keyring.Ring) (*Login, error) {
		rep, err := metaclient.Join(ctx, keys, t, t.Name)
		return &Login{Name: name, Cluster: rep.GetClusterId(), Meta: rep.GetMeta()}, err
	})
}

// LoginHere logs the user in through the metadata node on this machine, which admits members of the
// group cairn. It returns nil if there is no such node or the user is not admitted.
func LoginHere(ctx context.Context, addrs []string) (*Login, error) {
	for _, a := range addrs {
		if visit(ctx, a) != nil {
			continue
		}
		go keepVisiting(a)
		_, err := makeLogin("", func(keys *keyring.Ring) (*Login, error) {
			rep, err := metaclient.JoinHere(ctx, keys, a)
			name, _ := userName(keys.Name())
			return &Login{Name: name, Cluster: rep.GetClusterId(), Meta: rep.GetMeta()}, err
		})
		if status.Of(err) == status.Invalid { // the cluster has no authentication
			return nil, nil
		}
		if err != nil {
			return nil, err
		}
		return FindLogin(addrs)
	}
	return nil, nil
}

func makeLogin(to string, join func(*keyring.Ring) (*Login, error)) (l *Login, err error) {
	logins := filepath.Dir(to)
	if _, err := os.Stat(to); to != "" && !errors.Is(err, os.ErrNotExist) {
		return nil, status.Errorf(status.Exists, "%s already exists: specify a new directory for the credential", to)
	}
	if to == "" {
		if logins, err = loginsDir(); err != nil {
			return nil, err
		}
	}
	if err := os.MkdirAll(logins, 0o700); err != nil {
		return nil, fmt.Errorf("cannot store the credential: %w", err)
	}
	tmp, err := os.MkdirTemp(logins, ".new-")
	if err != nil {
		return nil, fmt.Errorf("cannot store the credential: %w", err)
	}
	if l, err = newLogin(tmp, join); err != nil {
		return nil, errors.Join(err, os.RemoveAll(tmp))
	}
	if l.dir = to; to == "" {
		l.dir = filepath.Join(logins, l.Cluster)
	}
	if err := errors.Join(os.RemoveAll(l.dir), linux.Rename(tmp, l.dir)); err != nil {
		return nil, err
	}
	l.Keys, err = keyring.Open(l.dir)
	return l, err
}

func newLogin(dir string, join func(*keyring.Ring) (*Login, error)) (*Login, error) {
	keys, err := keyring.Open(dir)
	if err != nil {
		return nil, err
	}
	l, err := join(keys)
	if err != nil {
		return nil, err
	}
	b, err := json.MarshalIndent(l, "", "  ")
	if err != nil {
		return nil, err
	}
	return l, linux.Replace(filepath.Join(dir, "login.json"), append(b, '\n'))
}

// FindLogin returns the login for the cluster that has one of these metadata nodes, or the only
// login if no address is given. It returns nil if there is no match.
func FindLogin(addrs []string) (*Login, error) {
	logins, err := loginsDir()
	if err != nil {
		return nil, nil // without a configuration directory there are no logins
	}
	files, err := filepath.Glob(filepath.Join(logins, "*", "login.json"))
	if err != nil || len(addrs) == 0 && len(files) != 1 {
		return nil, err
	}
	for _, f := range files {
		l, err := readLogin(filepath.Dir(f))
		if err != nil {
			return nil, err
		}
		if len(addrs) > 0 && !slices.ContainsFunc(addrs, func(a string) bool { return slices.Contains(l.Meta, a) }) {
			continue
		}
		l.Keys, err = keyring.Open(l.dir)
		return l, err
	}
	return nil, nil
}

// readLogin reads a login without its keys.
func readLogin(dir string) (*Login, error) {
	l := &Login{dir: dir}
	b, err := text.ReadFile(filepath.Join(dir, "login.json"))
	if err == nil {
		err = json.Unmarshal(b, l)
	}
	if err != nil {
		return nil, status.Errorf(status.Corrupt, "cannot read the login in %s: remove that directory and log in again (%w)", dir, err)
	}
	return l, nil
}

// OpenLogin returns the login in a directory.
func OpenLogin(dir string) (*Login, error) {
	l, err := readLogin(dir)
	if err == nil {
		l.Keys, err = keyring.Open(dir)
	}
	return l, err
}

// Tenant returns the tenant to which the user is restricted, or "" if there is none.
func (l *Login) Tenant() string {
	if l == nil {
		return ""
	}
	return access.TenantOf(keyring.Peer{Name: PersonName(l.Name)})
}

// Restores returns a filter that remembers the cluster's last restore in the login, or in memory if l is nil.
func (l *Login) Restores(log *slog.Logger) *restores.Filter {
	if l == nil {
		return restores.InMemory(nil, log)
	}
	return restores.OfLogin(l.dir, log)
}

// Forget removes the credential from this machine.
func (l *Login) Forget() error { return os.RemoveAll(l.dir) }
