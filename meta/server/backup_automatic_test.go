package server

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

func TestAutomaticBackupsAreBoundedAndRestorable(t *testing.T) {
	t.Parallel()
	st, dir := newSite(t, 1, 1), filepath.Join(t.TempDir(), "backups")
	var full atomic.Bool
	set := st.set
	st.set = func(i int, c *Config) {
		set(i, c)
		c.BackupDir, c.tick = dir, time.Hour // after its first check, only this test makes backups
		c.free = func(path string) (uint64, error) {
			if path == dir && full.Load() {
				return backupReserve - 1, nil
			}
			return 1 << 40, nil
		}
	}
	st.stop(0)
	st.start(0)
	s := st.nodes[0]
	await := func(what string, ok func() bool) {
		until(t, func() string { return map[bool]string{false: what}[ok()] })
	}
	await("the first check", func() bool { return s.backupReport.Load() != nil })
	renew := func(hours float64) backupReport {
		return s.renewBackups(time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC).Add(time.Duration(hours * float64(time.Hour))))
	}
	want := func(names string) {
		t.Helper()
		files, err := filepath.Glob(dir + "/*")
		if got := strings.NewReplacer(dir+"/203001", "", "0000.meta", "").Replace(strings.Join(files, " ")); got != names || err != nil {
			t.Fatalf("backups %q, want %q: %v", got, names, err)
		}
	}
	if r := renew(0); r != (backupReport{}) {
		t.Errorf("without a volume: %+v", r)
	}
	must(t, st.ctx(), st.client(), create("v"))
	for _, h := range []float64{90000, 0, 24, 30, 48, 72, 96, 97, 98, 99} { // at first the clock is wrong
		await("a backup", func() bool { r := renew(h); return r.newestUnixNs/int64(time.Hour) == 525960+int64(h) })
	}
	renew(99.5)
	want("02-06 03-00 04-00 05-01 05-02 05-03")

	full.Store(true)
	renew(-90000)
	want("02-06 05-03")
	await("a lack of space", func() bool { return strings.Contains(renew(100).problem, "1 GiB free") })
	want("05-03")

	file := filepath.Join(dir, "20300105-030000.meta")
	d, err1 := os.Stat(dir)
	f, err2 := os.Stat(file)
	if err := errors.Join(err1, err2); err != nil || (d.Mode()|f.Mode())&0o077 != 0 {
		t.Fatalf("others have access: %v, %v, %v", d, f, err)
	}
	full.Store(false)
	intact, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	for i, lose := range []func(*BackupHeader){func(h *BackupHeader) { h.RestoredUnixNs = 1 }, func(h *BackupHeader) { h.Era = 1 << 63 }} {
		h, err := CheckBackup(bytes.NewReader(intact))
		lose(&h)
		var head bytes.Buffer
		hour := 200 + 10*i
		lost := filepath.Join(dir, time.Date(2030, 1, 1, hour, 0, 0, 0, time.UTC).Format(backupName))
		if err := errors.Join(err, writeHeader(&head, h), os.WriteFile(lost, head.Bytes(), 0o600)); err != nil {
			t.Fatal(err)
		}
		for h := hour + 1; h < hour+5; h++ {
			await("a backup", func() bool { return renew(float64(h)).newestUnixNs/int64(time.Hour) == 525960+int64(h) })
		}
		if kept, err := filepath.Glob(dir + "/*" + lostBackup); err != nil || len(kept) != i+1 || kept[i] != lost+lostBackup {
			t.Errorf("case %d: kept %v, %v", i, kept, err)
		}
	}
	st.set = set
	st.restore(file, 0)
	st.oneCluster("v")
	wantUnreadableBackupKept(t, st.nodes[0])
}

// wantUnreadableBackupKept takes a node that was restored.
func wantUnreadableBackupKept(t *testing.T, s *Server) {
	dir, unreadable := t.TempDir(), time.Date(2031, 1, 1, 0, 0, 0, 0, time.UTC)
	if err := os.Mkdir(filepath.Join(dir, unreadable.Format(backupName)), 0o700); err != nil {
		t.Fatal(err)
	}
	restored := &Server{cfg: Config{BackupDir: dir}, fsm: s.fsm, log: s.log}
	if left, err := restored.setAsideLostHistory([]time.Time{unreadable}); err != nil || len(left) > 0 {
		t.Errorf("after a restore, an unreadable backup is left to be rotated out: %v", err)
	}
}
