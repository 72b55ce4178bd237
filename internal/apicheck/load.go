// Package apicheck finds the changes to a module's importable packages that stop other people's
// programs from compiling. Its tests compare the working tree with every release.
//
// It compiles no version of the module: it type-checks the declarations of each, against the
// working tree's dependencies. Unlike apidiff, it follows a type that has moved to another package
// behind an alias. It does not check behaviour.
package apicheck

import (
	"errors"
	"fmt"
	"go/ast"
	"go/build"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strings"
)

// An API holds the importable packages of one version of a module, by their path inside it.
type API map[string]*types.Package

// Load returns the API of each source tree. The types of dependencies are shared between the
// results, and come from the module of the current directory, whose tree must be the first. The
// others may import packages that the module has since dropped; a name with such a type is a break.
func Load(module string, roots ...string) ([]API, error) {
	fset := token.NewFileSet()
	external := map[string]bool{}
	var trees []*tree
	for i, root := range roots {
		t := &tree{module: module, root: root, older: i > 0, fset: fset, external: external, files: map[string][]*ast.File{}, checked: API{}}
		if err := fs.WalkDir(os.DirFS(root), ".", t.visit); err != nil {
			return nil, err
		}
		trees = append(trees, t)
	}
	dependencies, err := compiled(fset, slices.Sorted(maps.Keys(external)))
	if err != nil {
		return nil, err
	}
	var apis []API
	for _, t := range trees {
		t.dependencies = dependencies
		api := API{}
		for dir := range t.files {
			if slices.Contains(strings.Split(dir, "/"), "internal") {
				continue
			}
			if api[dir], err = t.Import(path.Join(module, dir)); err != nil {
				return nil, err
			}
		}
		apis = append(apis, api)
	}
	return apis, nil
}

// A tree is the source of one version of the module.
type tree struct {
	module, root string
	older        bool // not the working tree
	fset         *token.FileSet
	files        map[string][]*ast.File // by directory
	external     map[string]bool        // import paths outside the module
	dependencies types.Importer         // imports those
	checked      API
}

func (t *tree) visit(dir string, e fs.DirEntry, err error) error {
	if err != nil || !e.IsDir() {
		return err
	}
	if name := e.Name(); dir != "." && (name == "internal" || name == "testdata" || name == "node_modules" || name[0] == '.' || name[0] == '_') {
		return fs.SkipDir
	}
	return t.parse(dir)
}

// parse reads the library in dir, if there is one, and the module's packages that it imports.
func (t *tree) parse(dir string) error {
	if t.files[dir] != nil {
		return nil
	}
	p, err := build.ImportDir(filepath.Join(t.root, dir), 0)
	if _, empty := errors.AsType[*build.NoGoError](err); empty {
		return nil
	}
	if err != nil || p.IsCommand() {
		return err
	}
	for _, name := range p.GoFiles {
		f, err := parser.ParseFile(t.fset, filepath.Join(p.Dir, name), nil, parser.SkipObjectResolution)
		if err != nil {
			return err
		}
		for _, d := range f.Decls {
			if fn, ok := d.(*ast.FuncDecl); ok && fn.Body != nil {
				fn.Body.List = nil // most of the memory
			}
		}
		t.files[dir] = append(t.files[dir], f)
	}
	for _, imported := range p.Imports {
		if dir, ok := t.dirOf(imported); !ok {
			t.external[imported] = true
		} else if err := t.parse(dir); err != nil {
			return err
		}
	}
	return nil
}

func (t *tree) dirOf(importPath string) (string, bool) {
	dir, ok := strings.CutPrefix(importPath+"/", t.module+"/")
	return path.Clean(dir), ok
}

// Import implements types.Importer.
func (t *tree) Import(importPath string) (*types.Package, error) {
	dir, ok := t.dirOf(importPath)
	if !ok {
		return t.dependencies.Import(importPath)
	}
	if p := t.checked[dir]; p != nil {
		if !p.Complete() {
			return nil, fmt.Errorf("%s imports itself", importPath)
		}
		return p, nil
	}
	p := types.NewPackage(importPath, "")
	t.checked[dir] = p
	var errs []error
	cfg := &types.Config{Importer: t, IgnoreFuncBodies: true, Error: func(err error) {
		if !t.older || !t.importsDependencyAt(dir, err.(types.Error).Pos) {
			errs = append(errs, err)
		}
	}}
	_ = types.NewChecker(cfg, t.fset, p, nil).Files(t.files[dir]) // cfg.Error has seen it
	return p, errors.Join(errs...)
}

func (t *tree) importsDependencyAt(dir string, pos token.Pos) bool {
	return slices.ContainsFunc(t.files[dir], func(f *ast.File) bool {
		return slices.ContainsFunc(f.Imports, func(i *ast.ImportSpec) bool {
			return i.Path.Pos() == pos && t.external[strings.Trim(i.Path.Value, `"`)]
		})
	})
}

// compiled returns an importer that reads the given packages from the build cache.
func compiled(fset *token.FileSet, importPaths []string) (types.Importer, error) {
	cmd := exec.Command("go", append([]string{"list", "-e", "-export", "-f", "{{.ImportPath}} {{.Export}}", "unsafe"}, importPaths...)...)
	var stderr strings.Builder
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("go list -export: %w\n%s", err, &stderr)
	}
	files := map[string]string{}
	for line := range strings.SplitSeq(string(out), "\n") {
		importPath, file, _ := strings.Cut(line, " ")
		files[importPath] = file
	}
	return importer.ForCompiler(fset, "gc", func(importPath string) (io.ReadCloser, error) {
		if files[importPath] == "" {
			return nil, fmt.Errorf("`go build %s` fails", importPath)
		}
		return os.Open(files[importPath])
	}), nil
}
