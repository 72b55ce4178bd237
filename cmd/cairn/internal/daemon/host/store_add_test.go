package host

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/backupops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/drive"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// fromFile starts host-1 from its configuration file, which it first writes if paths are given.
func (s *site) fromFile(paths ...string) *Host {
	s.t.Helper()
	if len(paths) > 0 {
		s.must(config.Write(s.path("host.toml"), s.config("host-1", 1, paths...)))
	}
	cfg, err := config.LoadHost(s.path("host.toml"))
	s.must(err)
	return s.host(cfg)
}

func (s *site) add(r *pb.AddStoreRequest) error {
	_, err := client.OnHost(s.t.Context(), s.admin, "host-1", pb.HostControlClient.AddStore, r)
	return err
}

func (s *site) content(path string) []byte {
	b, err := os.ReadFile(path)
	s.must(err)
	return b
}

func TestAWrongDiskIsRefused(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	own, fresh, data, other := s.path("own"), s.path("fresh"), s.path("data"), s.path("other")
	h := s.fromFile(own)
	s.write("host-1")
	s.must(s.host(s.config("host-2", 2, other)).Close())
	s.must(errors.Join(os.WriteFile(data, siteText, 0o600), os.WriteFile(s.path("x.new"), siteText, 0o600), os.Symlink(s.path("nowhere"), s.path("link"))))
	before, id := s.content(h.cfg.File), s.probe(own).Label.ID
	const size = 64 << 20
	for says, r := range map[string]*pb.AddStoreRequest{
		"absolute path":            {Path: "relative", SizeBytes: size},
		"give --size":              {Path: fresh},
		"cannot hold a store":      {Path: fresh, SizeBytes: 1 << 20},
		"maximum size":             {Path: fresh, SizeBytes: 1 << 50, Thin: true},
		"is not fast or slow":      {Path: fresh, SizeBytes: size, Class: "quick"},
		"use a larger disk":        {Path: fresh, SizeBytes: size, Replaces: id[:], LeastBytes: size},
		"directory does not exist": {Path: s.path("unmounted", "store"), SizeBytes: size},
		"it is a directory":        {Path: s.dir, SizeBytes: size, Erase: true},
		"connect the disk":         {Path: s.path("link"), SizeBytes: size},
		"delete the file yourself": {Path: data, SizeBytes: size, Erase: true},
		"is in the way":            {Path: s.path("x"), SizeBytes: size},
		"of host host-2":           {Path: other, SizeBytes: size, Erase: true},
		"still works":              {Path: own, Replaces: id[:], Erase: true},
		"which is in use":          {Path: own, Replaces: make([]byte, 16), Erase: true},
		"other settings":           {Path: own, SizeBytes: size},
	} {
		err := s.add(r)
		if err == nil {
			t.Fatalf("%v is accepted", r)
		}
		s.says(err.Error(), r.Path, says)
	}
	s.absent(fresh)
	if !bytes.Equal(before, s.content(h.cfg.File)) || !bytes.Equal(s.content(data), siteText) || len(h.disks.all()) != 1 {
		t.Error("a refused request has changed something")
	}
	s.read("host-1")
}

// After a removal, the side files of each store are at its new position, where an older release looks
// for them. The removed store does not come back by itself.
func TestAddedAndRemovedDisksSurviveARestart(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	a, b := s.path("a"), s.path("b")
	h, stores := s.fromFile(a), clusterops.Stores((&admin.Session{Meta: s.admin, Say: t.Logf}))
	old := s.probe(a).Label.ID.String()
	s.refused(stores.Remove(t.Context(), clusterops.RemoveStore{Name: old}), status.Conflict, "in service")
	s.must(stores.Retire(t.Context(), clusterops.RetireStore{Name: old}))
	s.refused(stores.Remove(t.Context(), clusterops.RemoveStore{Name: old}), status.Held, "the only one")

	// The host died after it had created the store, and before it changed its configuration.
	s.must(h.disks.with(t.Context(), func() error {
		return h.create(h.disks.fromTable(config.Store{Path: b, SizeBytes: 256 << 20, Thin: true}, 2), b)
	}))
	id := s.probe(b).Label.ID
	for range 2 {
		s.must(s.add(&pb.AddStoreRequest{Path: b, SizeBytes: 256 << 20, Thin: true}))
	}
	s.must(stores.Remove(t.Context(), clusterops.RemoveStore{Name: old}))
	s.write("host-1")
	s.must(h.Close())
	h = s.fromFile()
	if !bytes.Contains(s.content(filepath.Join(h.cfg.Dir, "seen-1")), id[:]) {
		t.Error("the record of the first store is not seen-1")
	}
	if !slices.Equal(h.cfg.StorePaths(), []string{b}) {
		t.Errorf("the configuration has %v", h.cfg.StorePaths())
	}
	s.read("host-1")
	s.refused(s.add(&pb.AddStoreRequest{Path: a, SizeBytes: 32 << 20}), status.Exists, "--erase")
	s.must(s.add(&pb.AddStoreRequest{Path: a, SizeBytes: 32 << 20, Thin: true, Erase: true}))
}

func TestASilentDriveKeepsItsWarning(t *testing.T) {
	s := newSite(t)
	open := s.fromFile(s.path("a")).inUse.all()[0]
	st := &hostStore{Store: open.Store, drives: []drive.Drive{{Device: "mock"}}}
	for _, report := range []string{`{"serial_number":"S1","smart_status":{"passed":false}}`, "{}"} {
		s.must(os.WriteFile(s.path("mock"), []byte("#!/bin/sh\necho '"+report+"'\n"), 0o700))
		if st.checkDrives(t.Context(), s.path("mock")); st.disk().Serial != "S1" || st.driveHealth()[0].State != "failing" {
			t.Errorf("after %s: %v", report, st.driveHealth())
		}
	}
}

// A configured disk that the host refuses may still have the only replica of some data.
func TestAddDoesNotFormatOverAStoreOfTheCluster(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	a, b := s.path("a"), s.path("b")
	s.must(s.fromFile(a, b).Close())
	id := s.probe(b).Label.ID

	s.must(os.Rename(b, s.path("unmounted")))
	s.fromFile()
	for _, size := range []uint64{0, 64 << 20} {
		s.refused(s.add(&pb.AddStoreRequest{Path: b, SizeBytes: size}), status.Conflict, id.Short())
	}
	s.absent(b)

	s.must(os.WriteFile(b, siteText, 0o600)) // its superblocks are gone
	s.refused(s.add(&pb.AddStoreRequest{Path: b, Erase: true}), status.Conflict, id.Short())
	s.must(s.add(&pb.AddStoreRequest{Path: b, Erase: true, Replaces: id[:]}))
}

func TestAddKeepsToTheMemoryLimit(t *testing.T) {
	s := newSite(t)
	cfg := s.config("host-1", 1, s.path("a"), s.path("b"))
	cfg.MemoryLimit = "1G"
	s.must(config.Write(s.path("host.toml"), cfg))
	s.fromFile()
	r := &pb.AddStoreRequest{Path: s.path("c"), SizeBytes: 64 << 20}
	s.refused(s.add(r), status.NoSpace, "memory_limit of at least 1.5 GiB")
	s.absent(r.Path)
	old := s.probe(s.path("a")).Label.ID
	r.Replaces = old[:]
	s.must(s.add(r))
}

func TestAddRefusesTheHostsOwnFiles(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	dir := s.fromFile(s.path("a")).cfg.Dir
	s.must(errors.Join(os.Symlink(dir, s.path("alias")), os.MkdirAll(filepath.Join(dir, "vm"), 0o700)))
	for _, name := range []string{"move.json", "armed.json.new", "pages-9", "seen-9", "scrub-9.json", "audit.log.1", "clone-of-x", "devices", "vm/store"} {
		for _, path := range []string{filepath.Join(dir, name), s.path("alias", name)} {
			s.refused(s.add(&pb.AddStoreRequest{Path: path, SizeBytes: 64 << 20, Thin: true}), status.Invalid, "for its own files")
			s.absent(path)
		}
	}
	for _, path := range []string{filepath.Join(dir, "store-2"), s.path("pages-9")} {
		s.must(s.add(&pb.AddStoreRequest{Path: path, SizeBytes: 64 << 20, Thin: true}))
	}
}

func TestNothingIsCreatedInMemoryUnasked(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	memory, err := os.MkdirTemp("/dev/shm", "cairn-test-")
	if err != nil || linux.InMemory(s.dir) {
		testenv.Missing(t, "the test needs a tmpfs, and TMPDIR on a disk: %v", err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(memory) })
	s.must(os.Symlink(memory, s.path("ram")))
	h := s.fromFile(s.path("a"), s.path("ram", "listed"), filepath.Join(memory, "deliberate"))
	eventually(t, "the listed store is refused", func() bool { return strings.Contains(s.problems("host-1"), "--volatile") })
	s.absent(s.path("ram", "listed"))

	session := &admin.Session{Meta: s.admin, Say: t.Logf}
	for _, volatile := range []bool{false, true} {
		_, listed := clusterops.Stores(session).Add(t.Context(), clusterops.AddStore{Host: "host-1", Path: s.path("ram", "listed"), Volatile: volatile})
		_, added := clusterops.Stores(session).Add(t.Context(), clusterops.AddStore{Host: "host-1", Path: filepath.Join(memory, "b"), SizeBytes: 32 << 20, Thin: true, Volatile: volatile})
		_, repo := backupops.Repositories(session).Add(t.Context(), backupops.AddRepository{Name: "r", URL: filepath.Join(memory, "r"), Hosts: []string{"host-1"}, Unencrypted: true, Volatile: volatile})
		for _, err := range []error{listed, added, repo} {
			if volatile {
				s.must(err)
			} else {
				s.refused(err, status.Conflict, "in memory", "--volatile")
			}
		}
	}
	s.must(h.Close())
	h = s.fromFile()
	eventually(t, "the existing stores are used", func() bool { return len(h.inUse.all()) == 4 })
}
