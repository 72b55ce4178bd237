package store

import (
	"testing"
	"time"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/wire"
)

// ddrescue leaves zeros for what it cannot read. At the end of the log, no later batch shows the gap.
func TestOfflineNoticesZerosAtTheEndOfTheLog(t *testing.T) {
	for name, then := range map[string]func(s *Store, commit func()) error{
		"closed": func(s *Store, _ func()) error { return s.Close() },
		"idle": func(s *Store, _ func()) error {
			for i := range time.Duration(4) { // the first steps take a checkpoint
				s.Step(i * markEvery)
			}
			return nil
		},
		"never idle": func(s *Store, commit func()) error {
			for now := time.Duration(0); now <= busyProgressEvery; now += markEvery {
				commit()
				s.Step(now)
			}
			return nil
		},
	} {
		t.Run(name, func(t *testing.T) {
			d := formatMem(t)
			s, err := Open(Config{Disk: d, BootID: testBoot, Run: 7})
			if err == nil {
				err = s.Confirm()
			}
			if err != nil {
				t.Fatal(err)
			}
			written := uint64(0)
			commit := func() {
				written++
				mustOK(t, ask(s, put(1, 0, 1, ids.MakeVersion(1, written), 1)))
				mustOK(t, ask(s, wire.Request{Kind: wire.Flush, Volume: 1}))
			}
			commit()
			if err := then(s, commit); err != nil {
				t.Fatal(err)
			}
			from, end := s.find(1, 0)-1, s.locate(s.open, s.open.tail)
			d = d.Crash(1, 0)
			if damage := openOffline(t, d).State().Damage; damage != "" {
				t.Errorf("a complete copy: %s", damage)
			}
			if err := disk.WriteAt(d, make([]byte, offset(end-from)), offset(from)); err != nil {
				t.Fatal(err)
			}
			for openings := range 3 { // each extends the log
				if openOffline(t, d).State().Damage == "" {
					t.Fatalf("after %d openings, the gap is not noticed", openings)
				}
				if _, err := Open(Config{Disk: d, BootID: "later", Run: 8}); err != nil {
					t.Fatal(err)
				}
			}
		})
	}
}
