// This file keeps a working copy of a node's credential, which comes from a read-only directory that
// may change at any time. The copy can follow the cluster's trust list and addresses.

package device

import (
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/userops"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/internal/text"
	"github.com/cairnstore/cairn/proto/status"
)

// loginFiles are the files that `cairn login --to` writes.
var loginFiles = []string{"login.json", "key.pem", "trust.json"}

// digestFile, in the working copy, identifies the credential that it was made from.
const digestFile = "digest"

// credential is the content of a login's directory.
type credential struct {
	user    string // its name in the key list
	cluster string
	digest  string
	files   map[string][]byte
}

// readCredential reads a login's directory.
func readCredential(dir string) (*credential, error) {
	// Kubernetes replaces all files of a Secret at once, by changing this link.
	if version, err := filepath.EvalSymlinks(filepath.Join(dir, "..data")); err == nil {
		dir = version
	}
	c, sum := &credential{files: map[string][]byte{}}, sha256.New()
	for _, name := range loginFiles {
		b, err := text.ReadFile(filepath.Join(dir, name))
		if err != nil {
			return nil, status.Errorf(status.Invalid, "cannot read the credential (%w): provide the files that `cairn login TOKEN --to DIR` writes", err)
		}
		c.files[name] = b
		sum.Write(b)
	}
	var l userops.Login
	if err := json.Unmarshal(c.files["login.json"], &l); err != nil || l.Name == "" || len(l.Meta) == 0 {
		return nil, status.Errorf(status.Invalid, "login.json in %s names no user or no metadata nodes: provide the files that `cairn login TOKEN --to DIR` writes", dir)
	}
	c.user, c.cluster, c.digest = userops.PersonName(l.Name), l.Cluster, fmt.Sprintf("%x", sum.Sum(nil))
	return c, nil
}

// copiedTo reports whether dir is a working copy of this credential.
func (c *credential) copiedTo(dir string) bool {
	b, err := os.ReadFile(filepath.Join(dir, digestFile))
	return err == nil && string(b) == c.digest
}

// stage writes the credential into a new directory in parent, and checks that its key is valid.
func (c *credential) stage(parent string) (dir string, err error) {
	if dir, err = os.MkdirTemp(parent, ".login-"); err != nil {
		return "", err
	}
	err = os.WriteFile(filepath.Join(dir, digestFile), []byte(c.digest), 0o600)
	for name, b := range c.files {
		err = errors.Join(err, os.WriteFile(filepath.Join(dir, name), b, 0o600))
	}
	var l *userops.Login
	if err == nil {
		l, err = userops.OpenLogin(dir)
	}
	if err == nil && l.Keys.Name() != c.user {
		err = status.Errorf(status.Invalid, "key.pem is not the key of user %s in trust.json: take all files of the credential from one login", l.Name)
	}
	if err != nil {
		return "", errors.Join(err, os.RemoveAll(dir))
	}
	return dir, nil
}

// check returns an error if the credential's files do not belong together.
func (c *credential) check(scratch string) error {
	dir, err := c.stage(scratch)
	if err != nil {
		return err
	}
	return os.RemoveAll(dir)
}

// copyTo makes dir a working copy of the credential.
func (c *credential) copyTo(dir string) error {
	if c.copiedTo(dir) {
		return nil
	}
	staged, err := c.stage(filepath.Dir(dir))
	if err != nil {
		return err
	}
	if err := os.RemoveAll(dir); err != nil {
		return err
	}
	return linux.Rename(staged, dir)
}
