package main

import (
	"bytes"
	"compress/gzip"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"go.yaml.in/yaml/v3"
)

// packChart writes a chart's directory as `helm package` does, with the given version as both the
// chart's and the application's.
func packChart(args []string) (err error) {
	f := flag.NewFlagSet("chart", flag.ExitOnError)
	file := f.String("o", "", "archive to write")
	version := f.String("version", "", "version of the chart and of its image")
	if err := f.Parse(args); err != nil {
		return err
	}
	if *file == "" || *version == "" || f.NArg() != 1 {
		return errors.New("usage: pack chart -o FILE -version VERSION DIR")
	}
	dir, err := os.MkdirTemp("", "pack")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	if err := copyResolved(dir, f.Arg(0)); err != nil {
		return fmt.Errorf("cannot read %s: %w", f.Arg(0), err)
	}
	name, err := setVersion(filepath.Join(dir, "Chart.yaml"), *version)
	if err != nil {
		return fmt.Errorf("%s is not a chart: %w", f.Arg(0), err)
	}
	files, err := archive(dir, name)
	if err != nil {
		return err
	}
	var out bytes.Buffer
	w := gzip.NewWriter(&out)
	if _, err := w.Write(files); err != nil {
		return err
	}
	if err := w.Close(); err != nil {
		return err
	}
	return replace(*file, out.Bytes())
}

// copyResolved copies the files of a tree. A link becomes a copy of its target, because Helm does not
// follow links in an archive.
func copyResolved(to, from string) error {
	tree := os.DirFS(from)
	return fs.WalkDir(tree, ".", func(name string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if d.IsDir() {
			return os.MkdirAll(filepath.Join(to, name), 0o755)
		}
		data, err := fs.ReadFile(tree, name)
		if err != nil {
			return err
		}
		return os.WriteFile(filepath.Join(to, name), data, 0o644)
	})
}

// setVersion rewrites a Chart.yaml, and returns the chart's name.
func setVersion(file, version string) (name string, err error) {
	b, err := os.ReadFile(file)
	if err != nil {
		return "", err
	}
	var chart map[string]any
	if err := yaml.Unmarshal(b, &chart); err != nil {
		return "", err
	}
	if name, _ = chart["name"].(string); name == "" {
		return "", errors.New("its Chart.yaml has no name")
	}
	chart["version"], chart["appVersion"] = version, version
	if b, err = yaml.Marshal(chart); err != nil {
		return "", err
	}
	return name, os.WriteFile(file, b, 0o644)
}
