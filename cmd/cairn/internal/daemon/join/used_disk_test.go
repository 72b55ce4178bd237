package join

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chunk/mount"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
	"github.com/cairnstore/cairn/meta/client"
)

// Each refusal is followed by what it advises.
func TestJoinWithAUsedDisk(t *testing.T) {
	install(t, "127.79.9.1").run(func(c *client.Client) {
		m := install(t, "127.79.9.2")
		h := config.NewHost{Token: newToken(t, c), Name: "host-2", Address: "127.79.9.2", Store: filepath.Join(t.TempDir(), "disk"), Size: "500K"}
		join := func() error { return m.Join(t.Context(), h) }
		must(t, os.WriteFile(h.Store, []byte("a file system"), 0o600))
		m.refuses("repeat this command with --erase", join)
		m.Erase = true
		m.refuses("was not erased", join) // too small
		h.Size = "256M"
		must(t, join())
		m.wantHost(c, "host-2", 0)
		before, err := mount.Probe(h.Store)
		must(t, err, join())

		h.Token = newToken(t, c)
		if must(t, join()); !strings.Contains(m.said.String(), "already host host-2") {
			t.Errorf("on a member:\n%s", &m.said)
		}

		m = install(t, h.Address)
		m.refuses("`cairn host token --for HOST`", join)
		m.Erase, h.Name = true, "host-3"
		m.refuses("`cairn host token --for host-2`", join)
		m.Erase, h.Name = false, ""
		h.Token, err = clusterops.Hosts((&admin.Session{Meta: c, Say: t.Logf})).CreateToken(t.Context(), clusterops.CreateHostToken{Uses: 1, ValidSeconds: 3600, Host: "host-2", NoKeys: true})
		must(t, err, join())
		m.wantHost(c, "host-2", 0)
		if after, err := mount.Probe(h.Store); err != nil || after.Label.ID != before.Label.ID {
			t.Errorf("the disk held %v, and now holds %v: %v", before, after, err)
		}
	})
}
