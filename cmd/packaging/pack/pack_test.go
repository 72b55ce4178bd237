package main

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/validate"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// tree returns a directory with a program, a link to it and a text, as a user with this umask
// would have made it at this time.
func tree(t *testing.T, text string, umask os.FileMode, at time.Time) string {
	dir := t.TempDir()
	err := errors.Join(
		os.Mkdir(dir+"/bin", 0o777&^umask),
		os.WriteFile(dir+"/bin/program", []byte("code"), 0o777&^umask),
		os.Symlink("program", dir+"/bin/link"),
		os.WriteFile(dir+"/text", []byte(text), 0o666&^umask),
		os.Chtimes(dir+"/text", at, at))
	if err != nil {
		t.Fatal(err)
	}
	return dir
}

// pack runs a command, and returns the file that it wrote.
func pack(t *testing.T, command string, args ...string) []byte {
	t.Helper()
	file := filepath.Join(t.TempDir(), "out")
	if err := run(append([]string{command, "-o", file}, args...)); err != nil {
		t.Fatal(err)
	}
	return must(os.ReadFile(file))
}

// entries calls f with all entries of a tar file but its directories.
func entries(r io.Reader, f func(h *tar.Header, data []byte)) {
	for files := tar.NewReader(r); ; {
		h, err := files.Next()
		if err == io.EOF {
			return
		}
		if must(h, err).Typeflag != tar.TypeDir {
			f(h, must(io.ReadAll(files)))
		}
	}
}

func TestImageHasEachArchitecture(t *testing.T) {
	now, dir := time.Now(), t.TempDir()
	base := tree(t, "base", 0o077, now)
	file := pack(t, "image", "-name", "cairn:1.2.3", "-entrypoint", "/bin/program",
		"amd64="+base+","+tree(t, "amd64", 0o022, now), "arm64="+base+","+tree(t, "arm64", 0o077, now))
	entries(bytes.NewReader(file), func(h *tar.Header, data []byte) {
		name := filepath.Join(dir, h.Name)
		if err := errors.Join(os.MkdirAll(filepath.Dir(name), 0o755), os.WriteFile(name, data, 0o644)); err != nil {
			t.Fatal(err)
		}
	})
	top := must(layout.ImageIndexFromPath(dir))
	if err := validate.Index(top); err != nil {
		t.Fatal(err)
	}
	named := must(top.IndexManifest()).Manifests
	if len(named) != 1 || named[0].Annotations["io.containerd.image.name"] != "docker.io/library/cairn:1.2.3" {
		t.Fatalf("the archive holds %+v", named)
	}
	index := must(top.ImageIndex(named[0].Digest))
	var platforms []string
	for _, m := range must(index.IndexManifest()).Manifests {
		platforms = append(platforms, m.Platform.String())
		image, got := must(index.Image(m.Digest)), map[string]string{}
		entries(mutate.Extract(image), func(h *tar.Header, data []byte) {
			got[h.Name] = fmt.Sprintf("%o %d %s%s", h.Mode, h.Uid, h.Linkname, data)
		})
		want := map[string]string{"bin/program": "755 0 code", "bin/link": "755 0 program", "text": "644 0 " + m.Platform.Architecture}
		if !maps.Equal(got, want) {
			t.Errorf("%s has the files %q, want %q", m.Platform, got, want)
		}
		if got := must(image.ConfigFile()).Config.Entrypoint; len(got) != 1 || got[0] != "/bin/program" {
			t.Errorf("%s runs %q", m.Platform, got)
		}
	}
	if got := strings.Join(platforms, " "); got != "linux/amd64 linux/arm64" {
		t.Errorf("the platforms are %s", got)
	}
}

func TestImageIsReproducible(t *testing.T) {
	image := func(text string, umask os.FileMode, at time.Time) []byte {
		return pack(t, "image", "-name", "cairn:1", "-entrypoint", "/bin/program", "amd64="+tree(t, text, umask, at))
	}
	first := image("a", 0o022, time.Unix(1e9, 0))
	if !bytes.Equal(first, image("a", 0o077, time.Unix(2e9, 0))) {
		t.Error("the archive depends on the files' times or the umask")
	}
	if bytes.Equal(first, image("b", 0o022, time.Unix(1e9, 0))) {
		t.Error("the archive does not depend on the files' contents")
	}
}

func TestChartHasTheVersion(t *testing.T) {
	const source = "../kubernetes/cairn-csi"
	file := pack(t, "chart", "-version", "1.2.3-dev.4", source)
	if !bytes.Equal(file, pack(t, "chart", "-version", "1.2.3-dev.4", source)) {
		t.Error("two archives of one chart differ")
	}
	got := map[string]string{}
	entries(must(gzip.NewReader(bytes.NewReader(file))), func(h *tar.Header, data []byte) { got[h.Name] = string(data) })
	for _, line := range []string{"version: 1.2.3-dev.4", "appVersion: 1.2.3-dev.4", "name: cairn-csi"} {
		if chart := got["cairn-csi/Chart.yaml"]; !strings.Contains("\n"+chart, "\n"+line+"\n") {
			t.Errorf("Chart.yaml lacks %q:\n%s", line, chart)
		}
	}
	for _, name := range []string{"values.yaml", "defaults.yaml", "values.schema.json", "templates/_helpers.tpl"} {
		if got["cairn-csi/"+name] != string(must(os.ReadFile(filepath.Join(source, name)))) {
			t.Errorf("%s differs from its source", name)
		}
	}
}

func TestBadArgumentsWriteNothing(t *testing.T) {
	dir := t.TempDir()
	for line, want := range map[string]string{
		"image -name cairn -entrypoint /a amd64=.":         "NAME:TAG",
		"image -name cairn:1 -entrypoint /a amd64":         "ARCH=DIR",
		"image -name cairn:1 -entrypoint /a amd64=missing": "cannot archive missing",
		"chart -version 1.0.0 .":                           "is not a chart",
	} {
		args := strings.Fields(line)
		err := run(append([]string{args[0], "-o", dir + "/out"}, args[1:]...))
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %q", line, err, want)
		}
	}
	if left := must(os.ReadDir(dir)); len(left) > 0 {
		t.Errorf("%v was written", left)
	}
}
