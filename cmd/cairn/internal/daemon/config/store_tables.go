// This file adds [[store]] tables to a host's configuration file, and removes them. Disks are kept
// there and not in a file of their own, so that an older release finds them too.

package config

import (
	"cmp"
	"errors"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"syscall"

	"github.com/BurntSushi/toml"
	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/internal/lazy"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/status"
)

// storeTables is the part of a configuration that lists disks.
type storeTables struct {
	Stores []Store `toml:"store"`
}

// Checked validates a store's settings, and returns them with their parsed values.
func (s Store) Checked() (Store, error) {
	c := Host{Stores: []Store{s}}
	if err := c.checkStores(); err != nil {
		return s, status.Errorf(status.Invalid, "%w", err)
	}
	return c.Stores[0], nil
}

// StoresInFile returns the tables that the host's file has now. It fails if they cannot be changed.
func (c *Host) StoresInFile() ([]Store, error) {
	if c.Generated {
		return c.Stores, nil
	}
	var now storeTables
	if _, err := decodeFile(c.File, &now); err != nil {
		return nil, err
	}
	file, err := filepath.EvalSymlinks(c.File)
	if err = cmp.Or(err, unix.Access(filepath.Dir(file), unix.W_OK)); err != nil {
		return nil, status.Errorf(status.Permission, "host %s cannot update %s (%w): let it write to that directory, or change the [[store]] tables yourself and restart it", c.Name, c.File, err)
	}
	return now.Stores, nil
}

// SetStore durably sets the table for a path, or with nil removes it. A new table comes last.
func (c *Host) SetStore(path string, s *Store) error {
	next := *c
	next.Stores = withStore(c.Stores, path, s)
	var err error
	if c.Generated {
		err = Write(c.File, &next)
	} else {
		err = editStoreFile(c.File, path, s)
	}
	if err != nil {
		return status.Errorf(status.Of(err), "host %s cannot update %s: %w", c.Name, c.File, err)
	}
	c.Stores = next.Stores
	return nil
}

func indexOfStore(stores []Store, path string) int {
	return slices.IndexFunc(stores, func(s Store) bool { return s.Path == path })
}

// withStore is SetStore for a list, which it does not modify.
func withStore(stores []Store, path string, s *Store) []Store {
	var middle []Store
	if s != nil {
		middle = []Store{*s}
	}
	if i := indexOfStore(stores, path); i >= 0 {
		return slices.Concat(stores[:i], middle, stores[i+1:])
	}
	return slices.Concat(stores, middle)
}

// editStoreFile replaces the file atomically, and keeps its owner, its mode and a link to it.
func editStoreFile(file, path string, s *Store) error {
	file, err := filepath.EvalSymlinks(file)
	if err != nil {
		return err
	}
	info, statErr := os.Stat(file)
	old, err := readTOML(file)
	if err = cmp.Or(statErr, err); err != nil {
		return err
	}
	edited, err := editStoreText(old, path, s)
	if err != nil || edited == old {
		return err
	}
	f, err := os.CreateTemp(filepath.Dir(file), "."+filepath.Base(file))
	if err != nil {
		return err
	}
	owner := info.Sys().(*syscall.Stat_t)
	_, err = f.WriteString(edited)
	if err = errors.Join(err, f.Chown(int(owner.Uid), int(owner.Gid)), f.Chmod(info.Mode()), f.Sync(), f.Close()); err == nil {
		err = linux.Rename(f.Name(), file)
	}
	if err != nil {
		return errors.Join(err, os.RemoveAll(f.Name()))
	}
	return nil
}

// storeTable matches a [[store]] table up to its last setting.
var storeTable = lazy.Regexp(`(?m)^[ \t]*\[\[\s*store\s*\]\].*\n((\s*#.*\n)*\s*[^\s#\[].*\n)*`)

// editStoreText changes only the lines of one table, so that comments stay. If that does not give the
// intended settings, as with inline tables, it writes all settings anew.
func editStoreText(old, path string, s *Store) (string, error) {
	rest, stores, err := splitStores(old)
	if err != nil {
		return "", err
	}
	wanted := withStore(stores, path, s)
	if len(wanted) == 0 {
		return "", status.Errorf(status.Conflict, "a host needs at least one [[store]]")
	}
	if tablesText(wanted) == tablesText(stores) {
		return old, nil
	}
	old = strings.TrimRight(old, "\n") + "\n"
	table := tablesText(withStore(nil, path, s))
	edited := old + "\n" + table
	if i, at := indexOfStore(stores, path), storeTable().FindAllStringIndex(old, -1); i >= 0 && i < len(at) {
		edited = old[:at[i][0]] + table + old[at[i][1]:]
	}
	if r, got, err := splitStores(edited); err == nil && reflect.DeepEqual(r, rest) && tablesText(got) == tablesText(wanted) {
		return edited, nil
	}
	head, err := toml.Marshal(rest)
	return string(head) + "\n" + tablesText(wanted), err
}

// splitStores decodes a configuration into its stores and everything else.
func splitStores(doc string) (rest map[string]any, stores []Store, err error) {
	var tables storeTables
	err = cmp.Or(toml.Unmarshal([]byte(doc), &rest), toml.Unmarshal([]byte(doc), &tables))
	delete(rest, "store")
	return rest, tables.Stores, err
}

func tablesText(stores []Store) string {
	if len(stores) == 0 {
		return ""
	}
	var b strings.Builder
	e := toml.NewEncoder(&b)
	e.Indent = ""
	_ = e.Encode(storeTables{stores}) // plain fields always encode
	return b.String()
}

// KeepStores takes the disks of a generated configuration from the file that an earlier start has
// left, if there is one. Paths inside the cluster's directory follow it when it is moved.
func (c *Host) KeepStores() {
	var earlier Host
	if _, err := decodeFile(c.File, &earlier); err != nil || len(earlier.Stores) == 0 {
		return
	}
	c.Stores = earlier.Stores
	for i, s := range c.Stores {
		if rel, err := filepath.Rel(filepath.Dir(earlier.Dir), s.Path); err == nil && filepath.IsLocal(rel) {
			c.Stores[i].Path = filepath.Join(filepath.Dir(c.Dir), rel)
		}
	}
}
