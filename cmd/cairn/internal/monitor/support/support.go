// Package support creates support bundles: one archive with the cluster's state, logs and
// configuration files. The caller supplies the paths of the files. Of a configuration file it has
// only the settings that package config lists as harmless. Logs are free text, from which it removes
// what looks like a secret.
package support

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/vmops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/build"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
	"github.com/cairnstore/cairn/internal/lazy"
	"github.com/cairnstore/cairn/proto/pb"
)

// tail is how much of the end of each log is included.
const tail = 8 << 20

// journalLines is how many lines of the system journal are included.
const journalLines = "50000"

// Write writes a compressed archive with the cluster's state and the given files: configuration
// files (*.toml) and logs. Anything that cannot be read is listed in missing.txt.
func Write(ctx context.Context, s *admin.Session, files []string, w io.Writer) error {
	z := gzip.NewWriter(w)
	a := &archive{out: tar.NewWriter(z), now: time.Now()}
	logs := a.addConfigurations(files)
	a.add("version.txt", []byte(build.Version()+"\n"))
	for _, part := range parts(s) {
		v, err := part.ask(ctx)
		if err != nil {
			a.miss(part.name, err)
		}
		b, err := json.MarshalIndent(v, "", "  ")
		if err != nil {
			return err
		}
		a.add(part.name+".json", b)
	}
	for _, f := range logs {
		b, err := readTail(f)
		if err != nil {
			a.miss(f, err)
			continue
		}
		a.addFile(f, b)
	}
	if b, err := journal(ctx); err != nil {
		a.miss("journal", err)
	} else if len(b) > 0 {
		a.add("journal.txt", b)
	}
	a.add("missing.txt", []byte(strings.Join(a.missing, "\n")))
	return errors.Join(a.err, a.out.Close(), z.Close())
}

// part is one report about the cluster.
type part struct {
	name string
	ask  func(context.Context) (any, error)
}

func parts(s *admin.Session) []part {
	return []part{
		{"status", func(ctx context.Context) (any, error) { return clusterops.Cluster(s).Status(ctx) }},
		{"events", func(ctx context.Context) (any, error) {
			out := []clusterops.Event{}
			all, err := s.AllEvents(ctx, 0)
			for _, e := range all {
				out = append(out, clusterops.ViewEvent(e))
			}
			return out, err
		}},
		{"df", func(ctx context.Context) (any, error) { return clusterops.Cluster(s).Pool(ctx) }},
		{"network", func(ctx context.Context) (any, error) { return clusterops.Routing(s).Show(ctx) }},
		{"vms", func(ctx context.Context) (any, error) {
			out := []vmops.VM{}
			rep, err := s.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Vms{Vms: true}})
			for _, vm := range rep.GetVms() {
				w := vmops.VMs(s).View(ctx, vm)
				w.Last = nil // a guest's output may contain secrets
				out = append(out, w)
			}
			return out, err
		}},
	}
}

type archive struct {
	out     *tar.Writer
	now     time.Time
	missing []string
	secrets []string // from the configuration files, in case a log quotes one
	err     error    // the first error
}

// minSecret is the length from which a secret is removed wherever it appears. A shorter one would
// match ordinary words, and the gaps would reveal it.
const minSecret = 8

// addConfigurations adds the configuration files among files, and returns the others. It comes
// first, because it learns the secrets.
func (a *archive) addConfigurations(files []string) (others []string) {
	for _, f := range files {
		if filepath.Ext(f) != ".toml" {
			others = append(others, f)
			continue
		}
		b, secrets, err := config.Harmless(f)
		if err != nil {
			a.miss(f, err)
			continue
		}
		a.addFile(f, b)
		a.secrets = append(a.secrets, slices.DeleteFunc(secrets, func(s string) bool { return len(s) < minSecret })...)
	}
	return others
}

func (a *archive) addFile(path string, b []byte) { a.add("files/"+strings.TrimPrefix(path, "/"), b) }

func (a *archive) add(name string, b []byte) {
	for _, s := range a.secrets {
		b = bytes.ReplaceAll(b, []byte(s), []byte("(removed)"))
	}
	b = Clean(b)
	if a.err == nil {
		a.err = a.out.WriteHeader(&tar.Header{Name: "cairn-support/" + name, Mode: 0o600, Size: int64(len(b)), ModTime: a.now})
	}
	if a.err == nil {
		_, a.err = a.out.Write(b)
	}
}

func (a *archive) miss(what string, err error) {
	a.missing = append(a.missing, fmt.Sprintf("%s: %v", what, err))
}

// readTail reads the end of a file.
func readTail(name string) (b []byte, err error) {
	f, err := os.Open(filepath.Clean(name))
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	if st, err := f.Stat(); err != nil {
		return nil, err
	} else if st.Size() > tail {
		if _, err := f.Seek(-tail, io.SeekEnd); err != nil {
			return nil, err
		}
	}
	return io.ReadAll(io.LimitReader(f, tail))
}

// journal returns the journal of cairn's units on this machine, or nothing if there is no journal.
func journal(ctx context.Context) ([]byte, error) {
	path, err := exec.LookPath("journalctl")
	if err != nil {
		return nil, nil
	}
	b, err := exec.CommandContext(ctx, path, "--no-pager", "--quiet", "-o", "short-iso", "-n", journalLines, "-u", "cairn-*").Output()
	return b[max(0, len(b)-tail):], err
}

// secrets lists the patterns to redact, with their replacements.
var secrets = []struct {
	is   func() *regexp.Regexp
	with string
}{
	{lazy.Regexp(`(?s)-----BEGIN [A-Z ]*PRIVATE KEY-----.*?(-----END [A-Z ]*PRIVATE KEY-----|$)`), "(private key removed)"},
	{lazy.Regexp(`cairn-(join|keys|api)-[A-Za-z0-9_-]+`), "(cairn-$1 removed)"},
	{lazy.Regexp(`(?im)^(\s*"?[\w.-]*(token|secret|password|passphrase|first_keys|credential)[\w.-]*"?\s*[=:]\s*)\S.*$`), "$1(removed)"},
	{lazy.Regexp(`(?i)((token|secret|password|passphrase)=)("[^"]*"|\S+)`), "$1(removed)"},
	{lazy.Regexp(`cairn-key-1 [0-9a-fA-F]+`), "(encryption key removed)"},
	{lazy.Regexp(`(?i)(authorization"?[=:] *"?(bearer|basic) +)[^\s"]+`), "$1(removed)"},
	{lazy.Regexp(`://[^/\s"]+@`), "://(removed)@"},
	{lazy.Regexp(`(https?://[^\s"?]+\?)[^\s"\\]+`), "$1(removed)"}, // the query of a signed URL
	{lazy.Regexp(`(#login=)\S+`), "$1(removed)"},
}

// Clean removes keys, tokens and passwords from a text.
func Clean(b []byte) []byte {
	if bytes.IndexByte(b, 0) >= 0 {
		return []byte("(binary file omitted)\n")
	}
	for _, s := range secrets {
		b = s.is().ReplaceAll(b, []byte(s.with))
	}
	return b
}
