package config

import (
	"encoding"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
)

// dottedSettings returns the names of all settings of a type, including those in its tables.
func dottedSettings(prefix string, t reflect.Type) (names []string) {
	for _, f := range reflect.VisibleFields(t) {
		name, _, _ := strings.Cut(f.Tag.Get("toml"), ",")
		if name == "-" || !f.IsExported() || f.Anonymous && name == "" {
			continue
		}
		if name == "" {
			name = strings.ToLower(f.Name)
		}
		of := f.Type
		for of.Kind() == reflect.Slice || of.Kind() == reflect.Pointer {
			of = of.Elem()
		}
		if of.Kind() == reflect.Struct && !reflect.PointerTo(of).Implements(reflect.TypeFor[encoding.TextUnmarshaler]()) {
			names = append(names, dottedSettings(prefix+name+".", of)...)
		} else {
			names = append(names, prefix+name)
		}
	}
	return names
}

func TestEverySettingIsClassified(t *testing.T) {
	for _, kind := range fileKinds {
		listed := slices.Concat(kind.disclosure.harmless, kind.disclosure.private, kind.disclosure.secret)
		for _, name := range dottedSettings("", reflect.TypeOf(kind.Settings)) {
			if i := slices.Index(listed, name); i >= 0 {
				listed = slices.Delete(listed, i, i+1)
			} else {
				t.Errorf("%s: add %s to one of the lists in disclosure.go", kind.What, name)
			}
		}
		if len(listed) > 0 {
			t.Errorf("%s: disclosure.go lists %v twice, or they are not settings", kind.What, listed)
		}
	}
}

// Each file hides the word hunter2 in another way.
func TestHarmlessKeepsOnlyListedSettings(t *testing.T) {
	for _, c := range []struct {
		file    string
		stays   string // "": the file is left out
		secrets int
	}{
		{"[[cable]]\nhost = 'host-1'\nkey = 'hunter2'\n[[cable]]\nKEY = '''\nhunter2'''", `host = "host-1"`, 2},
		{"cable = [{spine = 'spine-1', key = 'hunter2', end = [{host = '10.0.0.1'}]}]", `host = "10.0.0.1"`, 1},
		{"name = 'h' # hunter2\njoin_token = 'hunter2'\n[labels]\nrack = 'r1'", `rack = "r1"`, 1},
		{"name = 'h'\n[[key]]\nname = 'kms'\nwrap = ['kms', '--pin', 'hunter2']\nunwrap = [\n'hunter2']", `wrap = "(removed)"`, 0},
		{"name = 'h'\njoin_tokn = 'hunter2'\nhunter2 = 1\n'store.path' = 'hunter2'\n[other]\nname = 'hunter2'", "Unknown settings", 0},
		{"id = 'm'\nraft = 'm:1'\nhttp_backups = 's3://ann:hunter2@b'\nhttp_passphrase = 'hunter2'", `raft = "m:1"`, 0},
		{"name = 'h'\njoin_token = hunter2", "", 0},
		{"name = {pin = 'hunter2'}", "", 0},
		{"range = ['hunter2']", "", 0},
	} {
		path := filepath.Join(t.TempDir(), "some.toml")
		if err := os.WriteFile(path, []byte(c.file), 0o600); err != nil {
			t.Fatal(err)
		}
		text, secrets, err := Harmless(path)
		got := string(text)
		if err != nil {
			got += err.Error()
		}
		if (err != nil) != (c.stays == "") || strings.Contains(got, "hunter") || !strings.Contains(got, c.stays) || len(secrets) != c.secrets {
			t.Errorf("%s\nbecomes, with %d secrets:\n%s", c.file, len(secrets), got)
		}
	}
}
