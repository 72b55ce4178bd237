package config

import (
	"cmp"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"github.com/cairnstore/cairn/chunk/vault"
	"github.com/cairnstore/cairn/internal/lazy"
	"github.com/cairnstore/cairn/internal/text"
	"github.com/cairnstore/cairn/proto/status"
)

// Written returns the machines whose files Write has put into a directory. It refuses files that are
// incomplete, or that describe another cluster.
func (l Layout) Written(dir string) ([]NewMachine, error) {
	if err := l.check(); err != nil {
		return nil, err
	}
	machines, daemons := l.machines()
	keys := map[string]string{}
	for _, daemon := range daemons {
		keys[daemon] = "any"
	}
	conflict := func(format string, args ...any) error {
		return status.Errorf(status.Conflict, "%s already exists, but %s: choose another directory", dir, fmt.Sprintf(format, args...))
	}
	for i, m := range machines {
		files, err := l.files(m, keys, string(vault.NewKey()))
		if err != nil {
			return nil, err
		}
		machines[i].Files = slices.Sorted(maps.Keys(files))
		for _, name := range machines[i].Files {
			b, err := text.ReadFile(filepath.Join(dir, m.Address, name))
			if err != nil {
				return nil, conflict("is incomplete or for other machines (%v)", err)
			}
			has, want := varyingSettings().ReplaceAllString(string(b), ""), varyingSettings().ReplaceAllString(files[name], "")
			if len(has) != len(want) || name != "volume.key" && has != want {
				return nil, conflict("%s has other settings", filepath.Join(m.Address, name))
			}
		}
	}
	if entries, err := os.ReadDir(dir); err != nil || len(entries) > len(machines) {
		return nil, cmp.Or(err, conflict("has further machines"))
	}
	return machines, nil
}

// varyingSettings differ between runs. The store of a single machine depends on its free space.
var varyingSettings = lazy.Regexp(`(?m)^(first_keys|size) = ".+"`)
