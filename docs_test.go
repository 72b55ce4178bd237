// This file checks the manual: its links, its index, and the parts that must agree with the code.

package cairn_test

import (
	"flag"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

var update = flag.Bool("update", false, "regenerate the table of metrics in the manual, and add to the list of public Go names")

// pages returns the text of every page, by path.
func pages(t *testing.T) map[string]string {
	t.Helper()
	out := map[string]string{}
	for _, pattern := range []string{"*.md", "docs/*.md", "docs/*/*.md", "docs/*/*/*.md"} {
		names, err := filepath.Glob(pattern)
		if err != nil {
			t.Fatal(err)
		}
		for _, name := range names {
			b, err := os.ReadFile(name)
			if err != nil {
				t.Fatal(err)
			}
			out[name] = string(b)
		}
	}
	return out
}

var (
	headingLine = regexp.MustCompile(`(?m)^#+ (.*)$`)
	codeBlock   = regexp.MustCompile("(?ms)^ *```.*?^ *```$")
	htmlAnchor  = regexp.MustCompile(`<a id="([^"]+)">`)
	notInAnchor = regexp.MustCompile(`[^\p{L}\p{N} _-]`)
)

// anchors returns the link fragments of a page's headings and HTML anchors.
func anchors(text string) (out []string) {
	text = codeBlock.ReplaceAllString(text, "")
	for _, a := range htmlAnchor.FindAllStringSubmatch(text, -1) {
		out = append(out, a[1])
	}
	for _, h := range headingLine.FindAllStringSubmatch(text, -1) {
		name := notInAnchor.ReplaceAllString(strings.ToLower(h[1]), "")
		out = append(out, strings.ReplaceAll(name, " ", "-"))
	}
	return out
}

// TestLinks checks that links between pages lead to existing files and headings.
func TestLinks(t *testing.T) {
	texts := pages(t)
	for page, text := range texts {
		for _, link := range regexp.MustCompile(`\]\(([^)\s]+)\)`).FindAllStringSubmatch(text, -1) {
			to, heading, _ := strings.Cut(link[1], "#")
			if strings.Contains(to, "://") {
				continue
			}
			file := page
			if to != "" {
				file = filepath.Join(filepath.Dir(page), to)
			}
			if _, err := os.Stat(file); err != nil {
				t.Errorf("%s links to %s: %v", page, link[1], err)
			} else if heading != "" && !slices.Contains(anchors(texts[file]), heading) {
				t.Errorf("%s links to %s, and there is no such heading", page, link[1])
			}
		}
	}
}

// TestMetricsInReference checks that the reference lists the metrics that the code defines, with
// their labels and help texts. With -update it rewrites the table.
func TestMetricsInReference(t *testing.T) {
	const page, head = "docs/reference/metrics.md", "| Metric | Description |\n|---|---|\n"
	table := head
	err := filepath.WalkDir("cmd", func(path string, d fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
			return err
		}
		f, err := parser.ParseFile(token.NewFileSet(), path, nil, 0)
		if err != nil {
			return err
		}
		ast.Inspect(f, func(n ast.Node) bool {
			if call, ok := n.(*ast.CallExpr); ok {
				table += metricRow(call)
			}
			return true
		})
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	b, err := os.ReadFile(page)
	if err != nil {
		t.Fatal(err)
	}
	before, rest, found := strings.Cut(string(b), head)
	if !found || strings.Count(table, "\n") < 50 {
		t.Fatalf("%s has no table of metrics, or the code has none:\n%s", page, table)
	}
	_, after, _ := strings.Cut(rest, "\n\n")
	if after != "" {
		after = "\n" + after
	}
	want := before + table + after
	if want == string(b) {
		return
	}
	if !*update {
		t.Fatalf("%s has other metrics than the code: `go test -run %s . -update`", page, t.Name())
	}
	if err := os.WriteFile(page, []byte(want), 0o644); err != nil {
		t.Fatal(err)
	}
}

// metricRow returns the table row for a call that defines a metric, and "" for any other call.
func metricRow(call *ast.CallExpr) string {
	name := ""
	switch f := call.Fun.(type) {
	case *ast.Ident:
		name = f.Name
	case *ast.SelectorExpr:
		name = f.Sel.Name
	}
	if name != "gauge" && name != "counter" && name != "NewDesc" {
		return ""
	}
	var texts []string
	ast.Inspect(call, func(n ast.Node) bool {
		s, ok := stringConstant(n)
		if ok {
			texts = append(texts, s)
		}
		return !ok
	})
	if len(texts) < 2 || texts[0] == "cairn_" { // the calls inside gauge and counter
		return ""
	}
	labels := ""
	if len(texts) > 2 {
		labels = "{" + strings.Join(texts[2:], ",") + "}"
	}
	return fmt.Sprintf("| `%s%s` | %s |\n", strings.TrimPrefix(texts[0], "cairn_"), labels, strings.TrimSuffix(texts[1], "."))
}

// stringConstant returns the value of a string literal, or of a sum of them.
func stringConstant(n ast.Node) (string, bool) {
	switch n := n.(type) {
	case *ast.BasicLit:
		s, err := strconv.Unquote(n.Value)
		return s, err == nil
	case *ast.BinaryExpr:
		x, okX := stringConstant(n.X)
		y, okY := stringConstant(n.Y)
		return x + y, okX && okY
	}
	return "", false
}

// TestRunbooksOfAlerts checks that each sample alert links to a runbook of its own.
func TestRunbooksOfAlerts(t *testing.T) {
	const page = "docs/how-to/alerts.md"
	b, err := os.ReadFile("docs/samples/alerts.yml")
	if err != nil {
		t.Fatal(err)
	}
	runbooks := pages(t)[page]
	rules := strings.Split(string(b), "- alert: ")[1:]
	if n := strings.Count(runbooks, "\n### "); n != len(rules) || n == 0 {
		t.Errorf("%d runbooks for %d alerts", n, len(rules))
	}
	for _, rule := range rules {
		name, _, _ := strings.Cut(rule, "\n")
		if !strings.Contains(rule, "/main/"+page+"#"+strings.ToLower(name)+"\n") || !strings.Contains(runbooks, "\n### "+name+"\n") {
			t.Errorf("%s has no runbook in %s, or does not link to it", name, page)
		}
	}
}

// TestIndexListsEveryPage checks that docs/README.md links to each page of the manual.
func TestIndexListsEveryPage(t *testing.T) {
	texts := pages(t)
	for page := range texts {
		name, inDocs := strings.CutPrefix(page, "docs/")
		if inDocs && strings.Count(name, "/") == 1 && !strings.Contains(texts["docs/README.md"], "]("+name+")") {
			t.Errorf("docs/README.md does not link to %s", name)
		}
	}
}

// TestQuotedMessagesExist checks that the messages in the manual's "Message" columns occur in the
// code, so that a user who searches for one finds it. An ellipsis stands for a variable part.
func TestQuotedMessagesExist(t *testing.T) {
	var source strings.Builder
	err := filepath.WalkDir(".", func(path string, d fs.DirEntry, err error) error {
		if err == nil && d.IsDir() && path != "." && (d.Name()[0] == '.' || d.Name() == "node_modules" || path == "chaos") {
			return fs.SkipDir
		}
		if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
			return err
		}
		b, err := os.ReadFile(path)
		source.Write(b)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	table, quote := regexp.MustCompile(`(?m)^\| Message \|.*\n(\|.*\n)+`), regexp.MustCompile("`([^`]+)`")
	checked := 0
	for page, text := range pages(t) {
		for row := range strings.Lines(strings.Join(table.FindAllString(text, -1), "")) {
			for _, message := range quote.FindAllStringSubmatch(strings.Split(row, "|")[1], -1) {
				checked++
				for part := range strings.SplitSeq(message[1], "…") {
					if part = strings.TrimSpace(part); !strings.Contains(source.String(), part) {
						t.Errorf("%s quotes %q, but the code has no %q", page, message[1], part)
					}
				}
			}
		}
	}
	if checked < 40 {
		t.Errorf("found only %d quoted messages", checked)
	}
}
