// Package build reports the version of this binary: its release, commit and metadata state version.
// Package meta/state decides which versions are compatible.
package build

import (
	"cmp"
	"fmt"
	"runtime/debug"

	"github.com/cairnstore/cairn/internal/lazy"
	"github.com/cairnstore/cairn/meta/state"
)

// Release is this binary's semantic version. Between releases it is the next release's version with
// "-dev". cmd/packaging/build reads it from here.
const Release = "1.3.0-dev"

// stamped is the commit that `make build` found, for builds in which Go records none.
var stamped string

// ofCommit matches the end of the pseudo-version that Go gives an untagged commit.
var ofCommit = lazy.Regexp(`[-.]\d{14}-([0-9a-f]{12})$`)

// Version returns the release, commit and state version of this binary.
func Version() string {
	return fmt.Sprintf("%s, commit %s, state version %d", Release, cmp.Or(Program(), "unknown"), state.Format)
}

// Program returns the commit that this binary was built from, or the tag given to `go install`, or
// "" if neither is known.
func Program() string {
	info, _ := debug.ReadBuildInfo()
	return cmp.Or(commitOf(info), stamped)
}

// commitOf returns the commit or version from Go's build information.
func commitOf(info *debug.BuildInfo) string {
	if info == nil {
		return ""
	}
	commit := ""
	for _, s := range info.Settings {
		if s.Key == "vcs.revision" {
			commit = s.Value[:min(12, len(s.Value))]
		}
		if s.Key == "vcs.modified" && s.Value == "true" {
			commit += ", changed"
		}
	}
	if commit != "" || info.Main.Version == "(devel)" {
		return commit
	}
	if m := ofCommit().FindStringSubmatch(info.Main.Version); m != nil {
		return m[1]
	}
	return info.Main.Version
}
