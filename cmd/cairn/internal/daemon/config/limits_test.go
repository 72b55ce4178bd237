package config

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/BurntSushi/toml"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/netplane/topology"
)

func TestFilesBeyondALimitAreRefused(t *testing.T) {
	path := filepath.Join(t.TempDir(), "host.toml")
	for doc, says := range map[string]string{
		"\nx = " + strings.Repeat("{a=", 100) + "1" + strings.Repeat("}", 100): "line 2: a setting may be nested 8 levels deep",
		"x = " + strings.Repeat("[", 100) + strings.Repeat("]", 100):           "8 levels",
		strings.Repeat("a.", 100) + "a = 1":                                    "8 levels",
		"[a.b.c.d]\ne.f = [{g = [1]}]":                                         "8 levels",
		"['" + strings.Repeat("a", 300) + "']":                                 "256 bytes",
		strings.Repeat("#", maxFileBytes+1):                                    "the limit is 1 MiB",
		"a=1\nb=1\nc=1\nd=1\ne=1\nf=1\ng=1":                                    "a, b, c, d, e and 2 more are not settings",
	} {
		write(t, path, doc)
		if err := Load(path, &Host{}); err == nil || !strings.Contains(err.Error(), says) || !strings.Contains(err.Error(), path) {
			t.Errorf("%.40q: %.200v", doc, err)
		}
	}
}

func TestLoadingIsProportionalToTheFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "host.toml")
	for name, c := range map[string]struct{ head, line, tail string }{
		"keys":       {"", "k%x=1\n", ""},
		"long names": {"[" + strings.Repeat(strings.Repeat("a", 48)+".", 5) + "a]\n", "k%x=1\n", ""},
		"tables":     {"", "[[store]]\npath='%x'\n", ""},
		"array":      {"meta=[", "'%x',", "]"},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.Proportional(t, 2<<10, maxFileBytes, 1000, func(size int) func() {
				doc := []byte(c.head)
				for i := 0; len(doc) < size-32; i++ {
					doc = fmt.Appendf(doc, c.line, i)
				}
				write(t, path, string(doc)+c.tail)
				return func() {
					if err := Load(path, &Host{}); err != nil && !strings.Contains(err.Error(), "not a setting") && !strings.Contains(err.Error(), "not settings") {
						t.Error(err)
					}
				}
			})
		})
	}
}

func TestLoadingIsProportionalToTheTopology(t *testing.T) {
	const pair = "[[node]]\nname='h%[1]d'\naddrs=['10.1.%[2]s']\n[[node]]\nname='s%[1]d'\nspine=true\naddrs=['10.2.%[2]s']\n" +
		"[[cable]]\nhost='h%[1]d'\nhost_link='a'\nspine='s%[1]d'\nspine_link='a'\nend=[{host='11.%[2]s.1',spine='11.%[2]s.0'}]\n"
	path := filepath.Join(t.TempDir(), "network.toml")
	testenv.Proportional(t, 4<<10, topology.MaxNodes/2*200, 200, func(size int) func() {
		doc := []byte("protocol='static'\nrange=['10.0.0.0/8']\n")
		for i := range size / 200 {
			doc = fmt.Appendf(doc, pair, i, fmt.Sprintf("%d.%d", i/256, i%256))
		}
		write(t, path, string(doc))
		return func() {
			if _, err := LoadTopology(path); err != nil {
				t.Error(err)
			}
		}
	})
}

// depthOf counts the keys and the arrays above the deepest value. An array of [[tables]] is no level.
func depthOf(value any) (depth int) {
	switch value := value.(type) {
	case map[string]any:
		for _, v := range value {
			depth = max(depth, 1+depthOf(v))
		}
	case []map[string]any:
		for _, v := range value {
			depth = max(depth, depthOf(v))
		}
	case []any:
		for _, v := range value {
			depth = max(depth, 1+depthOf(v))
		}
	}
	return depth
}

// checkShape and the parser agree on the depth of a valid document.
func FuzzShape(f *testing.F) {
	f.Fuzz(func(t *testing.T, doc string) {
		var tree map[string]any
		refusal := checkShape(doc)
		if len(doc) > maxNameBytes || toml.Unmarshal([]byte(doc), &tree) != nil {
			return
		}
		if depth := depthOf(tree); refusal == nil && depth > maxLevels || refusal != nil && depth < maxLevels/2 {
			t.Errorf("%d levels: %v", depth, refusal)
		}
	})
}
