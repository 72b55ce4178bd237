package ids

import (
	"os/exec"
	"strings"
	"testing"
)

// A shell reads the quoted word as the original name, and ordinary names are left unquoted.
func TestShellWord(t *testing.T) {
	for _, name := range []string{"/srv/cairn", "a b", "it's", "$HOME", "a&b;c", "größe", "~", "*", "", "a\nb", `"\`, "!x", "x`cairn volume rm db`"} {
		out, err := exec.Command("sh", "-c", "printf %s "+ShellWord(name)).Output()
		if err != nil || string(out) != name || strings.Contains(ShellWord(name), "`") {
			t.Errorf("%q became %q, %v", name, out, err)
		}
	}
	if w := ShellWord("/srv/cairn-1/db.raw"); w != "/srv/cairn-1/db.raw" {
		t.Error(w)
	}
}
