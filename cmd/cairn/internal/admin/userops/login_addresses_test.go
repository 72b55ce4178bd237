package userops

import (
	"os"
	"path/filepath"
	"slices"
	"testing"
)

func TestLoginRemembersNewAddresses(t *testing.T) {
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	logins, err := loginsDir()
	if err != nil {
		t.Fatal(err)
	}
	l := &Login{Meta: []string{"a:1", "b:1"}, dir: filepath.Join(logins, "garage")}
	if err := os.MkdirAll(l.dir, 0o700); err != nil {
		t.Fatal(err)
	}
	if err := l.Remember([]string{"b:1", "c:1"}); err != nil {
		t.Fatal(err)
	}
	if l, err = FindLogin([]string{"c:1"}); err != nil || l == nil || !slices.Equal(l.Meta, []string{"b:1", "c:1", "a:1"}) {
		t.Fatalf("%+v: %v", l, err)
	}
}
