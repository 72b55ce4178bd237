package prompt

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/internal/text"
	"github.com/cairnstore/cairn/proto/status"
)

func TestArgDecodesStandardInput(t *testing.T) {
	for _, in := range []string{"ab\n", "\ufeffab\r\n", "\xff\xfea\x00b\x00\r\x00\n\x00"} {
		if got, err := Arg("-", strings.NewReader(in)); got != "ab" || err != nil {
			t.Errorf("%q: %q, %v", in, got, err)
		}
	}
}

func TestPassphraseRefusesADiskImage(t *testing.T) {
	image := filepath.Join(t.TempDir(), "disk.raw")
	if err := errors.Join(os.WriteFile(image, nil, 0o600), os.Truncate(image, 2*text.MaxFile)); err != nil {
		t.Fatal(err)
	}
	if _, err := Passphrase(nil, image); status.Of(err) != status.Invalid {
		t.Error(err)
	}
}
