// This file reports the registered repositories that cannot be opened.

package health

import (
	"fmt"
	"maps"
	"slices"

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
