package manual_test

import (
	"flag"
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

var update = flag.Bool("update", false, "update the manual: the output of its examples, and the rows of settings and exit statuses")

// TestReferenceHasEverySetting checks that the reference describes exactly the settings and exit
// statuses that exist.
func TestReferenceHasEverySetting(t *testing.T) {
	statuses := map[string]bool{}
	for _, status := range []int{testkit.ExitOK, testkit.ExitFailed, testkit.ExitUsage} {
		statuses[strconv.Itoa(status)] = true
	}
	checkReferenceTables(t, "cli.md", map[string]map[string]bool{"Exit statuses": statuses})

	titles := map[string]string{"host": "Host", "meta": "Metadata node", "network": "Storage network"}
	there := map[string]map[string]bool{}
	for setting := range testkit.ConfigKeys() {
		file, key, _ := strings.Cut(strings.Fields(setting)[0], ".")
		if there[titles[file]] == nil {
			there[titles[file]] = map[string]bool{}
		}
		there[titles[file]][strings.ReplaceAll(key, "[]", "")] = true
	}
	checkReferenceTables(t, "configuration.md", there)
}

// checkReferenceTables checks that the tables in each section of a page have the given keys.
func checkReferenceTables(t *testing.T, name string, sections map[string]map[string]bool) {
	t.Helper()
	page := repositoryRoot + "docs/reference/" + name
	b, err := os.ReadFile(page)
	if err != nil {
		t.Fatal(err)
	}
	text := string(b)
	for title, keys := range sections {
		from := strings.Index(text, "\n## "+title+"\n") + 1
		if from == 0 {
			t.Fatalf("the reference has no section %q", title)
		}
		section, _, _ := strings.Cut(text[from:], "\n## ")
		text = text[:from] + rowsFor(t, section, keys) + text[from+len(section):]
	}
	if text == string(b) {
		return
	}
	if !*update {
		t.Fatal("the reference and the code have different settings; run this test with -update, then describe the new rows")
	}
	if err := os.WriteFile(page, []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
}

// rowsFor returns the section with exactly these keys in its tables. It drops the rows of other keys,
// and appends empty rows for new keys to the last table.
func rowsFor(t *testing.T, section string, keys map[string]bool) string {
	t.Helper()
	var out []string
	end, missing := 0, maps.Clone(keys)
	for line := range strings.SplitSeq(section, "\n") {
		cells := strings.Split(line, " | ")
		if !strings.HasPrefix(line, "| `") {
			out = append(out, line)
			continue
		}
		var stay []string
		for name := range strings.SplitSeq(strings.TrimPrefix(cells[0], "| "), ", ") {
			if key := strings.Trim(name, "`"); keys[key] {
				stay = append(stay, name)
				delete(missing, key)
			} else {
				t.Logf("%s is in the reference and not in the code", name)
			}
		}
		if strings.Trim(cells[len(cells)-1], " |") == "" {
			t.Errorf("the reference does not say what %s is", strings.Join(stay, ", "))
		}
		if len(stay) > 0 {
			cells[0] = "| " + strings.Join(stay, ", ")
			out = append(out, strings.Join(cells, " | "))
		}
		end = len(out)
	}
	for _, key := range slices.Sorted(maps.Keys(missing)) {
		t.Logf("%s is in the code and not in the reference", key)
		out = slices.Insert(out, end, "| `"+key+"` | | |")
		end++
	}
	return strings.Join(out, "\n")
}
