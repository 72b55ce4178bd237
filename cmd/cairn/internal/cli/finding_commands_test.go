package cli

import (
	"bytes"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
)

// literalText returns the text of a string literal or concatenation, with 1 for each variable part.
func literalText(n ast.Node) (text string, is bool) {
	switch n := n.(type) {
	case *ast.BasicLit:
		text, err := strconv.Unquote(n.Value)
		return text, err == nil
	case *ast.BinaryExpr:
		left, hasLeft := literalText(n.X)
		right, hasRight := literalText(n.Y)
		return left + right, n.Op == token.ADD && (hasLeft || hasRight)
	}
	return "1", false
}

// Every command that a finding suggests has all its arguments and flags. What the user has to
// choose is in capitals, and the console offers no copy of such a command.
func TestFindingsSuggestCompleteCommands(t *testing.T) {
	files, err := filepath.Glob("../monitor/health/*.go")
	if err != nil {
		t.Fatal(err)
	}
	suggestion, variable := regexp.MustCompile("`cairn ([^`]+)`"), regexp.MustCompile(`%(\[\d\])?[sd]|\b(COUNT|ID)\b`)
	examples := strings.NewReplacer("%s token", "host token", "--memory %d", "--memory 1G", "1 1 SIZE", "1 --logical 1G", "SIZE", "1G")
	checked := 0
	for _, name := range files {
		file, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		ast.Inspect(file, func(n ast.Node) bool {
			text, is := literalText(n)
			if !is || strings.HasSuffix(name, "_test.go") {
				return true
			}
			for _, m := range suggestion.FindAllStringSubmatch(text, -1) {
				line := variable.ReplaceAllString(examples.Replace(m[1]), "1")
				if checked++; parseCommand(line) != nil {
					t.Errorf("%s suggests %s: %v", name, m[0], parseCommand(line))
				}
			}
			return false
		})
	}
	if checked < 50 {
		t.Errorf("only %d suggestions were found", checked)
	}
}

// A path or a URL in a suggested command goes through ids.ShellWord. The test knows them by their variables' names.
func TestAdviceQuotesPaths(t *testing.T) {
	verbs, isPath := regexp.MustCompile("`|%(?:\\[(\\d)\\])?[-+#.\\d]*[a-zA-Z]"), regexp.MustCompile(`(?i)^[\w.]*(path|file|dir|url|location)(\(.+\))?$`)
	files := token.NewFileSet()
	check := func(n ast.Node) bool {
		call, is := n.(*ast.CallExpr)
		for i := 0; is && i < len(call.Args); i++ {
			format, _ := literalText(call.Args[i])
			if !strings.Contains(format, "`") {
				continue
			}
			inCommand, arg := false, i
			for _, verb := range verbs.FindAllStringSubmatch(format, -1) {
				if verb[0] == "`" {
					inCommand = !inCommand
					continue
				}
				arg++
				if index, err := strconv.Atoi(verb[1]); err == nil {
					arg = i + index
				}
				if inCommand && arg < len(call.Args) && isPath.MatchString(types.ExprString(call.Args[arg])) {
					t.Errorf("%s: %s needs ids.ShellWord", files.Position(call.Pos()), types.ExprString(call.Args[arg]))
				}
			}
		}
		return true
	}
	for _, dir := range []string{"..", "../../../../chunk", "../../../../meta", "../../../../vmhook"} {
		err := filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error {
			if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
				return err
			}
			source, err := os.ReadFile(path)
			if err != nil || !bytes.Contains(source, []byte("`")) {
				return err
			}
			file, err := parser.ParseFile(files, path, source, parser.SkipObjectResolution)
			if err == nil {
				ast.Inspect(file, check)
			}
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
}
