package health

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
)

// mixedRoles reports the users whose credentials have different roles, as earlier releases allowed.
func mixedRoles(t *pb.Trust) (out []Finding) {
	roles := map[string][]string{}
	for _, id := range t.GetKeys() {
		if name, is := strings.CutPrefix(id.Name, "user/"); is && id.RemovedUnixNs == 0 && id.Kind != state.NarrowedKey && !slices.Contains(roles[name], id.Role) {
			roles[name] = append(roles[name], id.Role)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(roles)) {
		if of := roles[name]; len(of) > 1 {
			out = append(out, Finding{Severity: Notice, What: fmt.Sprintf("user %s has credentials with different roles: %s", name, strings.Join(of, ", ")),
				Means: "each credential keeps its own role",
				Next:  fmt.Sprintf("choose the user's role, for example that of the newest with `cairn user set %s --role %s`; the weaker credentials gain no rights", ids.ShellWord(name), of[len(of)-1])})
		}
	}
	return out
}
