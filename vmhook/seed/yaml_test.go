package seed

import (
	"bytes"
	"fmt"
	"runtime"
	"strings"
	"testing"
	"unicode/utf8"
)

// numbered returns n copies of a format with one %d.
func numbered(format string, n int) string {
	var b strings.Builder
	for i := range n {
		fmt.Fprintf(&b, format, i)
	}
	return b.String()
}

// costlyYAML makes documents of about size bytes that the library alone handles in more than linear time or space.
var costlyYAML = map[string]func(size int) string{
	"equal keys":    func(size int) string { return strings.Repeat("a: 1\n", size/5) },
	"distinct keys": func(size int) string { return numbered("k%06d: 1\n", size/11) },
	"long keys":     func(size int) string { return strings.Repeat(strings.Repeat("a", 1000)+": 1\n", size/1004) },
	"values":        func(size int) string { return "a: {" + strings.Repeat("a,", size/2) + "}" },
	"nesting":       func(size int) string { return "a:\n" + strings.Repeat("- ", size/2) },
	"comments": func(size int) string {
		return "a:\n" + strings.Repeat("- ", min(size/4, 9000)) + "a\n" + strings.Repeat("#\n\n #\n", size/12)
	},
	"aliases": func(size int) string {
		return "a: &a " + strings.Repeat("a", size/2) + "\npublic-keys: [" + strings.Repeat("*a,", min(size/6, 40_000)) + "]"
	},
	"aliases of aliases": func(size int) string {
		return "a: [&a [a], " + strings.Repeat("&b [*a, *a], &a [*b, *b], ", size/26) + "]"
	},
	"escapes": func(size int) string { return "a: \"" + strings.Repeat("\x7f", size) + "\"" },
	"tags": func(size int) string {
		return "%TAG ! " + strings.Repeat("a", size/2) + "\n---\na: [" + strings.Repeat("!a,", min(size/6, 40_000)) + "]"
	},
}

func allocated(f func()) uint64 {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	f()
	runtime.ReadMemStats(&after)
	return after.TotalAlloc - before.TotalAlloc
}

// A tenant writes both the user data and, from the guest, the seed's meta-data.
func TestYAMLNeedsBoundedMemory(t *testing.T) {
	for _, size := range []int{2 << 10, 20 << 10, metaDataMax - 100} {
		most := uint64(min(1000*size, 48<<20))
		for name, document := range costlyYAML {
			user, problem := []byte("#cloud-config\n"+document(min(size, userDataMax))), ""
			if got := allocated(func() { problem = UserDataProblem(user) }); got > most || len(problem) > 300 {
				t.Fatalf("%d bytes of %s as user data: allocated %d bytes, want at most %d; a warning of %d bytes", size, name, got, most, len(problem))
			}
			files := map[string][]byte{"meta-data": []byte(document(size) + "\ninstance-id: a\n")}
			if got := allocated(func() { _, _ = Change{Identity: "b"}.apply(files) }); got > most { // it may refuse
				t.Fatalf("%d bytes of %s as meta-data: allocated %d bytes, want at most %d", size, name, got, most)
			}
		}
	}
}

func FuzzYAML(f *testing.F) {
	f.Fuzz(func(t *testing.T, text string) {
		if problem := UserDataProblem([]byte("#cloud-config\n" + text)); utf8.RuneCountInString(problem) > 600 {
			t.Errorf("a warning of %d bytes", len(problem))
		}
		if m, err := readMetaData([]byte(text)); err == nil && len(text) < 1000 {
			if again, err := readMetaData(m.encode()); err != nil || !bytes.Equal(again.encode(), m.encode()) {
				t.Errorf("%q is written as %q: %v", text, m.encode(), err)
			}
		}
	})
}
