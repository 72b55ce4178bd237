package storm

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/chaos/fault"
	"github.com/cairnstore/cairn/chaos/storm/report"
)

// This file checks the daemons' logs. A cluster hides many failures from its clients, by restarting
// crashed processes and repairing bad replicas, so only the logs reveal them.

// signs lists the messages that no log may contain.
var signs = []struct {
	text, guarantee, means string
	afterDiskFault         bool // allowed after an injected disk fault
}{
	{"\npanic: ", "P7", "a process crashed", false},
	{"\nfatal error: ", "P7", "a process crashed", false},
	{"a replica silently lost blocks", "P5", "in-sync replicas differed without an injected disk fault", true},
	{"checksum errors in a store", "P6", "a store had corrupt blocks without an injected disk fault", true},
	{"a store is damaged", "P3", "a crash damaged a store without an injected disk fault", true},
	{"blocks of an encrypted volume failed authentication", "P6", "a store had corrupt blocks without an injected disk fault", true},
}

// dataLossFaults are the faults after which a disk may lack data that it acknowledged.
var dataLossFaults = []fault.Verb{fault.Flip, fault.Forget, fault.Misplace, fault.Fail, fault.Rollback, fault.Corrupt, fault.FailWriteback}

// storeLossFaults are those during or after which a host may lack a whole store.
var storeLossFaults = []fault.Verb{fault.Wipe, fault.DeleteDisk, fault.LateDisk, fault.WrongDisk}

// corruptingFaults are those after which a store may report damage.
var corruptingFaults = append([]fault.Verb{fault.Misread, fault.DamageIndex}, dataLossFaults...)

// integrityFaults test P6 if a host meets them.
var integrityFaults = []fault.Verb{fault.Fail, fault.Unreadable, fault.Flip, fault.Forget, fault.Misplace, fault.Misread, fault.Corrupt, fault.DamageIndex, fault.FailWriteback}

// damageReports are in the log of a host that has met one of those.
var damageReports = []string{"a replica silently lost blocks", "checksum errors in a store", "a store is damaged", "failed authentication",
	"index is damaged", "a replica could not read", "a scrub has found", "it has failed, and its volumes continue"}

// damageLogWait is how long a host may take to log what a scrub has found.
const damageLogWait = 3 * time.Second

// logs records the size of each of the cluster's logs at one time.
type logs map[string]int64

func (r *rig) logsNow() logs {
	at := logs{}
	names, _ := filepath.Glob(filepath.Join(r.Dir(), "log", "*.log")) // a remote cluster has none here
	for _, name := range names {
		if st, err := os.Stat(name); err == nil {
			at[name] = st.Size()
		}
	}
	return at
}

// keptLogBytes limits how much of each log is kept after a failure.
const keptLogBytes = 1 << 20

// handLogs passes the end of every daemon's log to keep, as one text.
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

// showDamage reports whether a host has logged one of damageReports since the sizes were recorded.
func (at logs) showDamage() bool {
	for name, from := range at {
		all, _ := os.ReadFile(name) // judge reports an error
		text := string(all[min(from, int64(len(all))):])
		if slices.ContainsFunc(damageReports, func(report string) bool { return strings.Contains(text, report) }) {
			return true
		}
	}
	return false
}

// judge checks the lines added to the logs since the sizes were recorded.
func (at logs) judge(events []report.Event) error {
	diskFault := slices.ContainsFunc(events, func(e report.Event) bool {
		return e.Note == "" && slices.Contains(corruptingFaults, fault.Verb(e.Do))
	})
	for name, from := range at {
		all, err := os.ReadFile(name)
		if err != nil {
			return err
		}
		text := "\n" + string(all[min(from, int64(len(all))):])
		for _, s := range signs {
			if i := strings.Index(text, s.text); i >= 0 && !(diskFault && s.afterDiskFault) {
				line, _, _ := strings.Cut(strings.TrimPrefix(text[i:], "\n"), "\n")
				return broken{s.guarantee, fmt.Errorf("%s: %s contains: %s", s.means, filepath.Base(name), line)}
			}
		}
	}
	return nil
}
