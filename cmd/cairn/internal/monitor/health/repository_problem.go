// This file reports the registered repositories that cannot be opened, or whose space sweeps cannot free.

package health

import (
	"fmt"
	"maps"
	"slices"

	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/pb"
)

func viewUnreachable(repositories []*pb.RepositoryCondition) map[string]string {
	problems := map[string]string{}
	for _, c := range repositories {
		if c.Problem != "" {
			problems[c.Repository] = c.Problem
		}
	}
	return problems
}

func (w *Protection) unreachableFindings() (out []Finding) {
	for _, name := range slices.Sorted(maps.Keys(w.Unreachable)) {
		out = append(out, Finding{Code: "repository-unreachable", Subject: name, Severity: Warning, What: fmt.Sprintf("repository %s is unreachable: %s", name, w.Unreachable[name]),
			Means: "its backups cannot be restored, and no new ones are made",
			Next:  fmt.Sprintf("remove the cause, and check it with `cairn backup verify %s`; if it has moved, use `cairn repo set %[1]s --url LOCATION`", name)})
	}
	return out
}

func (w *Protection) doubtfulFindings() (out []Finding) {
	for _, c := range w.conditions {
		if c.DoubtfulObjects > 0 {
			out = append(out, Finding{Code: "repository-doubtful-objects", Subject: c.Repository, Severity: Notice,
				What:  fmt.Sprintf("sweeps keep %s in repository %s", units.Count(int(c.DoubtfulObjects), "unreferenced object"), c.Repository),
				Means: "a backup from before the upgrade to 1.3 may be missing, and may need them; their space is not freed",
				Next:  fmt.Sprintf("if the repository is mounted and complete, and no earlier release writes to it, run `cairn repo sweep %s --abandon`", c.Repository)})
		}
	}
	return out
}
