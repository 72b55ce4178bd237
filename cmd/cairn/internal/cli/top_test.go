package cli

import (
	"fmt"
	"testing"

	"github.com/cairnstore/cairn/chaos/testenv"
)

func TestTopEndsAtQAndRestoresTheTerminal(t *testing.T) {
	t.Parallel()
	testenv.Programs(t, "script", "stty")
	n := startUp(t, dir(t), "--hosts", "1", "--meta-nodes", "1")
	session := fmt.Sprintf(`before=$(stty -g) && %s top --dir %s && test "$before" = "$(stty -g)"`, bin(t), n.dir)
	tool(t, "sh", "-c", `printf q | SHELL=/bin/sh timeout 50 script -qec "$0" /dev/null`, session)
}
