package config

import (
	"errors"
	"os"
	"testing"
)

func TestEditStoreText(t *testing.T) {
	const (
		head = "# mine\nname = \"h\" # too\n\n"
		a    = "[[store]] # first\npath = \"/a\"\n\n# why\nsize = \"1G\"\n"
		b    = "[[store]]\npath = \"/b\"\n"
		key  = "\n# about the key\n  [[key]]\nname = \"k\"\n"
	)
	for _, c := range []struct {
		old, path string
		table     *Store
		want      string // "" if it is refused
	}{
		{head + a + key, "/b", &Store{Path: "/b"}, head + a + key + "\n" + b},
		{head + a + b, "/b", &Store{Path: "/b"}, head + a + b},
		{head + b + a, "/b", &Store{Path: "/b", Thin: true}, head + b + "thin = true\n" + a},
		{head + a + key + b, "/a", nil, head + key + b},
		{head + a + b[:len(b)-1], "/b", nil, head + a},
		{head + a, "/b", nil, head + a},
		{"name = \"h\"\nstore = [{path = \"/a\"}, {path = \"/b\"}]", "/a", nil, "name = \"h\"\n\n" + b},
		{head + a, "/a", nil, ""},
		{"name =", "/b", &Store{Path: "/b"}, ""},
	} {
		if got, err := editStoreText(c.old, c.path, c.table); got != c.want || (err != nil) != (c.want == "") {
			t.Errorf("%q with %s as %v gives %q, %v; want %q", c.old, c.path, c.table, got, err, c.want)
		}
	}
}

func TestSetStoreKeepsLinkAndMode(t *testing.T) {
	dir := t.TempDir()
	c, file := &Host{File: dir + "/link"}, dir+"/host.toml"
	err := errors.Join(os.WriteFile(file, nil, 0o600), os.Chmod(file, 0o640), os.Symlink(file, c.File), c.SetStore("/a", &Store{Path: "/a"}))
	if info, statErr := os.Stat(file); err != nil || statErr != nil || info.Mode() != 0o640 || info.Size() == 0 {
		t.Errorf("%v, %v, %v", info, err, statErr)
	}
}

func TestKeptStoresFollowTheirDirectory(t *testing.T) {
	c := &Host{Dir: "/old/h", File: t.TempDir() + "/config.toml", Generated: true, Stores: []Store{{Path: "/old/h/a"}}}
	if err := c.SetStore("/srv/b", &Store{Path: "/srv/b"}); err != nil {
		t.Fatal(err)
	}
	c = &Host{Dir: "/new/h", File: c.File}
	if c.KeepStores(); len(c.Stores) != 2 || c.Stores[0].Path != "/new/h/a" || c.Stores[1].Path != "/srv/b" {
		t.Errorf("kept %v", c.StorePaths())
	}
}
