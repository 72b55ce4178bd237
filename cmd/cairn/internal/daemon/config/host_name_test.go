package config

import (
	"errors"
	"os"
	"testing"

	"github.com/cairnstore/cairn/proto/status"
)

func TestEmptyNameFileIsWrittenAgain(t *testing.T) {
	for _, left := range []string{"", "\x00\x00\x00\x00\x00\x00\x00"} {
		dir := t.TempDir()
		if err := errors.Join(os.WriteFile(nameFile(dir), []byte(left), 0o600), CheckHostName(dir, "host-1"), KeepHostName(dir, "host-1")); err != nil {
			t.Errorf("%q: %v", left, err)
		}
		if err := CheckHostName(dir, "host-2"); status.Of(err) != status.Conflict {
			t.Errorf("%q: another name: %v", left, err)
		}
	}
}
