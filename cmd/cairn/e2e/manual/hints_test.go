package manual_test

import (
	"bytes"
	"go/scanner"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// Messages and help texts suggest a command in the spelling that the manual teaches.
func TestHintsUseTheManualsSpelling(t *testing.T) {
	older := regexp.MustCompile(".[`\"]cairn (backup repo|volume (backup|snapshot|restore)|store retire|host add)\\b")
	continued := regexp.MustCompile(`" ?\+\s*"`)
	err := filepath.WalkDir(repositoryRoot, func(path string, _ fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
			return err
		}
		source, err := os.ReadFile(path)
		if err != nil || !bytes.Contains(source, []byte("cairn ")) {
			return err
		}
		source = continued.ReplaceAll(source, nil)
		var s scanner.Scanner
		s.Init(token.NewFileSet().AddFile(path, -1, len(source)), source, nil, 0)
		for _, kind, text := s.Scan(); kind != token.EOF; _, kind, text = s.Scan() {
			if kind == token.STRING && older.MatchString(text) {
				t.Errorf("%s suggests an older spelling: %s", path, text)
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}
