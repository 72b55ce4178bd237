// This file replays the logs of state versions 5 to 7, with the outcomes that their releases gave.

package differential

import (
	"encoding/gob"
	"fmt"
	"os"
	"testing"

	"github.com/klauspost/compress/zstd"
	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

// A storedLog is an element of the gob list in testdata/version-N.zst. It starts with an empty state,
// rises to version N at once, and ends by trying each upgrade up to version 8.
type storedLog struct {
	Test  string
	Steps []storedStep
}

// A storedStep is a command with its outcome in the first release that knows its state version.
type storedStep struct {
	Before  []Write // changes of the state that no step has made
	Command []byte
	Hash    uint64 // as in Outcome
	Status  uint32
	Kept    bool // the log continues from its result
}

func readLogs(t *testing.T, version int) (logs []storedLog) {
	f, err := os.Open(fmt.Sprintf("testdata/version-%d.zst", version))
	check(t, err)
	defer func() { check(t, f.Close()) }()
	z, err := zstd.NewReader(f)
	check(t, err)
	defer z.Close()
	check(t, gob.NewDecoder(z).Decode(&logs))
	return logs
}

// A node replays such a log whenever it rebuilds its state, so the fixtures never change.
func TestStoredLogsMakeTheSameState(t *testing.T) {
	for version := 5; version < 8; version++ {
		logs, failed := readLogs(t, version), 0
		if len(logs) == 0 {
			t.Errorf("state version %d has no logs", version)
		}
		for i := 0; i < len(logs) && failed < maxReports; i++ {
			if difference := logs[i].replay(t); difference != "" {
				failed++
				t.Errorf("at state version %d, in the log of %s: %s", version, logs[i].Test, difference)
			}
		}
	}
}

// replay describes the first step whose outcome differs, or returns "".
func (l storedLog) replay(t *testing.T) string {
	kv := state.NewMem()
	for _, s := range l.Steps {
		write(kv, s.Before)
		ours, err := try(kv, s.Command)
		check(t, err)
		if ours.Panic != "" || ours.Hash != s.Hash || ours.Status != s.Status {
			cmd := &pb.Command{}
			check(t, proto.Unmarshal(s.Command, cmd))
			return fmt.Sprintf("%.600s\nthe release has status %d\nthis version: %s", cmd, s.Status, describe(ours, Outcome{}))
		}
		if s.Kept {
			write(kv, ours.Writes)
		}
	}
	return ""
}
