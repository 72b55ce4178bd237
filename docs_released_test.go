// This file checks that links from the latest release into the manual keep working.

package cairn_test

import (
	"errors"
	"io/fs"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/release"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
)

// TestReleasedPages checks the links in the latest release's alert rules and plugins, which remain installed
// on users' machines.
func TestReleasedPages(t *testing.T) {
	links, current := releasedLinks(t), pages(t)
	if len(links) == 0 {
		t.Error("found no links")
	}
	for _, link := range links {
		page, anchor, _ := strings.Cut(link, "#")
		if _, err := os.Stat(page); err != nil {
			t.Errorf("the release links to %s: %v", link, err)
		} else if anchor != "" && !slices.Contains(anchors(current[page]), anchor) {
			t.Errorf("the release links to %s: keep the heading, or put <a id=%q></a> in its place", link, anchor)
		}
	}
}

var linkToManual = regexp.MustCompile(`docs/[\w/-]+\.md(#[\w-]+)?`)

func releasedLinks(t *testing.T) (links []string) {
	t.Helper()
	dir, err := release.Latest.Source()
	if errors.Is(err, release.ErrNoHistory) {
		testenv.Missing(t, "the git history (%v)", err)
	} else if err != nil {
		t.Fatal(err)
	}
	source := os.DirFS(dir)
	err = fs.WalkDir(source, ".", func(name string, d fs.DirEntry, err error) error {
		installed := name == "docs/samples/alerts.yml" || path.Ext(name) == ".py" || path.Ext(name) == ".pm"
		if err != nil || d.IsDir() || !installed {
			return err
		}
		text, err := fs.ReadFile(source, name)
		links = append(links, linkToManual.FindAllString(string(text), -1)...)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return links
}
