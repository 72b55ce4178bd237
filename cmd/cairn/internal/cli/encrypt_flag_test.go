package cli

import (
	"os"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/proto/status"
)

// A key that is empty, or lacks its equals sign, must not select no key or another one.
func TestEncryptFlagIsUnambiguous(t *testing.T) {
	t.Setenv("CAIRN_DIR", t.TempDir())
	defer func(was []string) { os.Args = was }(os.Args)
	for line, refused := range map[string]bool{
		"volume create v --size 1G --encrypt=":     true,
		"tenant set acme --encrypt=":               true,
		"volume create v --size 1G --encrypt acme": true,
		"volume create --encrypt acme v --size 1G": true,
		"vm restore nas web --encrypt acme":        true,
		"volume create v w --encrypt --size 1G":    false,
		"volume create v --size 1G --encrypt=acme": false,
		"volume create --encrypt v --size 1G":      false,
		"tenant set acme --no-encrypt":             false,
	} {
		os.Args = strings.Fields("cairn " + line)
		cmd, rest, err := RootCommand().Find(os.Args[1:])
		if err != nil {
			t.Fatal(err)
		}
		if err = cmd.ParseFlags(rest); err != nil {
			err = cmd.FlagErrorFunc()(cmd, err)
		} else {
			err = cmd.ValidateArgs(cmd.Flags().Args())
		}
		if refused && status.Of(err) != status.Invalid || !refused && err != nil {
			t.Errorf("%s: %v", line, err)
		}
	}
}
