package text

import (
	"bytes"
	"compress/gzip"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"unicode/utf16"
)

func utf16Of(text string, high int) string {
	var out []byte
	for _, u := range utf16.Encode([]rune(text)) {
		pair := []byte{byte(u), byte(u)}
		pair[high], pair[1-high] = byte(u>>8), byte(u)
		out = append(out, pair...)
	}
	return string(out)
}

// Every supported encoding yields the same text.
func TestReader(t *testing.T) {
	const plain = "# größe 😀\r\nhost a\r\n"
	var packed bytes.Buffer
	z := gzip.NewWriter(&packed)
	if _, err := z.Write([]byte("\ufeff" + plain)); err != nil {
		t.Fatal(err)
	}
	if err := z.Close(); err != nil {
		t.Fatal(err)
	}
	for what, saved := range map[string]string{
		"as it is": plain, "with a mark": "\ufeff" + plain, "gz": packed.String(),
		"UTF-16": utf16Of("\ufeff"+plain, 1), "UTF-16, high byte first": utf16Of("\ufeff"+plain, 0),
		"UTF-16 without a mark": utf16Of(plain, 1), "the same, high byte first": utf16Of(plain, 0),
	} {
		path := filepath.Join(t.TempDir(), "x")
		if err := os.WriteFile(path, []byte(saved), 0o600); err != nil {
			t.Fatal(err)
		}
		if got, err := ReadFile(path); err != nil || string(got) != plain {
			t.Errorf("%s: %q, %v", what, got, err)
		}
	}
	for _, short := range []string{"", "a"} {
		r, err := Reader(strings.NewReader(short))
		if err != nil {
			t.Fatal(err)
		}
		if got, err := io.ReadAll(r); err != nil || string(got) != short {
			t.Errorf("%q: %q, %v", short, got, err)
		}
	}
	if _, err := Reader(strings.NewReader(packed.String()[:12])); err == nil {
		t.Error("a file that is cut short is read")
	}
}
