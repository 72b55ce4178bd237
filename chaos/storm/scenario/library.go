package scenario

import (
	"embed"
	"io/fs"
	"strings"

	"github.com/cairnstore/cairn/proto/status"
)

//go:embed files/*.txt
var files embed.FS

// Library returns the built-in scenarios, sorted by name.
func Library() ([]*Scenario, error) {
	entries, err := fs.ReadDir(files, "files")
	if err != nil {
		return nil, err
	}
	var out []*Scenario
	for _, e := range entries {
		s, err := Find(strings.TrimSuffix(e.Name(), ".txt"))
		if err != nil {
			return nil, err
		}
		out = append(out, s)
	}
	return out, nil
}

// Find returns a built-in scenario, or NotFound.
func Find(name string) (*Scenario, error) {
	b, err := files.ReadFile("files/" + name + ".txt")
	if err != nil {
		return nil, status.Errorf(status.NotFound, "unknown scenario %q: `cairn chaos ls` lists the scenarios; a file name must contain a slash or a dot", name)
	}
	return Parse(name, string(b))
}

// Rounds returns the scenarios that a run of s plays, in order.
func (s *Scenario) Rounds() ([]*Scenario, error) {
	if len(s.Play) == 0 {
		return append([]*Scenario{s}, s.Later...), nil
	}
	var out []*Scenario
	for _, name := range s.Play {
		r, err := Find(name)
		if err != nil {
			return nil, err
		}
		if len(r.Play) > 0 {
			return nil, status.Errorf(status.Invalid, "%s itself plays other scenarios: name those instead", name)
		}
		if r.Hosts > s.Hosts || r.Metas > s.Metas {
			return nil, status.Errorf(status.Invalid, "%s needs %d hosts and %d metadata nodes: write hosts %d and metas %d", name, r.Hosts, r.Metas, r.Hosts, r.Metas)
		}
		if r.Disks.Used && !s.Disks.Used || r.Disks.NoDiscard && !s.Disks.NoDiscard {
			return nil, status.Errorf(status.Invalid, "%s needs other disks, and all rounds share them: write disks used no-discard", name)
		}
		out = append(out, r)
	}
	return out, nil
}
