package machine

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func TestTextStripsControlSequences(t *testing.T) {
	const said = "\x1bc\x1b[?7l\x1b[2JSeaBIOS\a\r\n\x1b(B\x1b[0;32m[ ok ]\x1b[0m\tgrün\x1b[\ncut"
	for part := 1; part <= len(said); part++ {
		var out strings.Builder
		text := &Text{To: &out}
		for p := range slices.Chunk([]byte(said), part) {
			if n, err := text.Write(p); n != len(p) || err != nil {
				t.Fatal(n, err)
			}
		}
		if want := "SeaBIOS\r\n[ ok ]\tgrün\ncut"; out.String() != want {
			t.Errorf("in parts of %d: %q, want %q", part, out.String(), want)
		}
	}
}

// LastLines returns the end of both logs, without terminal control sequences.
func TestLastLines(t *testing.T) {
	dir := t.TempDir()
	f := filesOf(dir, "a")
	if got := LastLines(dir, "a", 2); got != nil {
		t.Errorf("of a machine that never ran: %q", got)
	}
	if err := os.MkdirAll(filepath.Dir(f.log), 0o700); err != nil {
		t.Fatal(err)
	}
	for file, text := range map[string]string{
		f.consoleLog: strings.Repeat("boot\n", 10_000) + "\x1b[2Jpanic\r\nhalted\n",
		f.log:        "qemu: out of memory\n",
	} {
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if got, want := LastLines(dir, "a", 2), []string{"panic", "halted", "qemu: out of memory"}; !slices.Equal(got, want) {
		t.Errorf("%q, want %q", got, want)
	}
	if got := LastMessages(dir, "a", 2); !slices.Equal(got, []string{"qemu: out of memory"}) {
		t.Errorf("without the console: %q", got)
	}
}
