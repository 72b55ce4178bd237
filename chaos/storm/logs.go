package storm

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/chaos/fault"
	"github.com/cairnstore/cairn/chaos/report"
)

// A cluster mends much by itself, so that clients see nothing of it: a process that crashes is
// started again, a wrong copy is given the right blocks. The logs tell.

// signs are what no log may say.
var signs = []struct {
	says, guarantee, means string
	unlessLied             bool // a disk that lies is a good reason
}{
	{"\npanic: ", "P7", "a process crashed by itself", false},
	{"\nfatal error: ", "P7", "a process crashed by itself", false},
	{"a copy had lost blocks", "P5", "copies in sync differed, though no disk lied", true},
	{"blocks of a store fail their checksums", "P6", "a store had wrong blocks, though no disk lied", true},
	{"a store was found damaged", "P3", "a store was damaged by a crash, though no disk lied", true},
	{"blocks of an encrypted volume are not what was written", "P6", "a store had wrong blocks, though no disk lied", true},
}

// lies are the faults after which a disk may lack what it has answered for.
var lies = []fault.Verb{fault.Flip, fault.Forget, fault.Misplace, fault.Fail, fault.Rollback}

// logs are how many bytes each of the cluster's had.
type logs map[string]int64

func (r *rig) logsNow() logs {
	at := logs{}
	names, _ := filepath.Glob(filepath.Join(r.Dir(), "log", "*.log")) // another's cluster has none here
	for _, name := range names {
		if st, err := os.Stat(name); err == nil {
			at[name] = st.Size()
		}
	}
	return at
}

// keptLogBytes bounds what is kept of each log after a failure.
const keptLogBytes = 1 << 20

// handLogs gives the end of every daemon's log to keep, as one text.
func (r *rig) handLogs(keep func(string) error) error {
	var text strings.Builder
	for _, name := range slices.Sorted(maps.Keys(r.logsNow())) {
		all, err := os.ReadFile(name)
		if err != nil {
			return err
		}
		fmt.Fprintf(&text, "--- %s\n%s\n", filepath.Base(name), all[max(len(all)-keptLogBytes, 0):])
	}
	return keep(text.String())
}

// judge looks at what was added since.
func (at logs) judge(events []report.Event) error {
	lied := slices.ContainsFunc(events, func(e report.Event) bool { return slices.Contains(lies, fault.Verb(e.Do)) })
	for name, from := range at {
		all, err := os.ReadFile(name)
		if err != nil {
			return err
		}
		text := "\n" + string(all[min(from, int64(len(all))):])
		for _, s := range signs {
			if i := strings.Index(text, s.says); i >= 0 && !(lied && s.unlessLied) {
				line, _, _ := strings.Cut(strings.TrimPrefix(text[i:], "\n"), "\n")
				return broken{s.guarantee, fmt.Errorf("%s: %s says: %s", s.means, filepath.Base(name), line)}
			}
		}
	}
	return nil
}
