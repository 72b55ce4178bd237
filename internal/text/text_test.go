package text

import (
	"encoding/binary"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"unicode/utf16"
)

func inUTF16(text string, order binary.AppendByteOrder) string {
	var out []byte
	for _, u := range utf16.Encode([]rune(text)) {
		out = order.AppendUint16(out, u)
	}
	return string(out)
}

func TestOnlyAMarkChangesTheBytes(t *testing.T) {
	const plain = "# größe 😀\r\nhost a\r\n"
	cases := map[string]string{"\ufeff" + plain: plain, inUTF16("\ufeff"+plain, binary.LittleEndian): plain, inUTF16("\ufeff"+plain, binary.BigEndian): plain}
	for _, same := range []string{"", "a", plain, "BZh7kQ2mX9", "\x1f\x8b\x08", "a\x00b\x00", "gr\xf6\xdfe"} {
		cases[same] = same
	}
	path := filepath.Join(t.TempDir(), "x")
	for saved, want := range cases {
		if err := os.WriteFile(path, []byte(saved), 0o600); err != nil {
			t.Fatal(err)
		}
		for _, read := range []func(string) ([]byte, error){nil, os.ReadFile} {
			if got, err := ReadWith(read, path); err != nil || string(got) != want {
				t.Errorf("%q is read as %q, %v", saved, got, err)
			}
		}
	}
}

func TestEndlessFileIsRefused(t *testing.T) {
	if b, err := ReadFile("/dev/zero"); err == nil || !strings.Contains(err.Error(), "the limit is 32 MiB") {
		t.Errorf("%d bytes, %v", len(b), err)
	}
	if _, err := ReadAll(strings.NewReader("\ufeff1234"), 4); err != nil {
		t.Errorf("text of the limit's size: %v", err)
	}
}
