// This file keeps a login's list of metadata node addresses up to date.

package userops

import (
	"encoding/json"
	"errors"
	"path/filepath"
	"slices"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/status"
)

// maxLoginAddrs bounds the addresses that a login keeps.
const maxLoginAddrs = 12

// Remember saves new addresses of metadata nodes, so that the login keeps working when the
// nodes move one after another. Old ones stay, last: they still select this login in --meta.
func (l *Login) Remember(current []string) error {
	if l == nil || !slices.ContainsFunc(current, func(a string) bool { return !slices.Contains(l.Meta, a) }) {
		return nil
	}
	old := slices.DeleteFunc(slices.Clone(l.Meta), func(a string) bool { return slices.Contains(current, a) })
	l.Meta = slices.Concat(current, old)
	l.Meta = l.Meta[:min(len(l.Meta), maxLoginAddrs)]
	b, err := json.MarshalIndent(l, "", "  ")
	if err != nil {
		return err
	}
	lock, err := linux.LockFile(filepath.Join(l.dir, "login.lock"))
	if errors.Is(err, status.Held) { // another command is saving them
		return nil
	}
	if err != nil {
		return err
	}
	return errors.Join(linux.Replace(filepath.Join(l.dir, "login.json"), append(b, '\n')), lock.Close())
}
