// Package sick gives the daemons of a test cluster disks that fail partly. Scenarios, benchmarks and the
// lifecycle test share it.
//
//   - [Rules] make the stores of running hosts hang, crawl, fail reads, corrupt writes or ignore discards.
//   - [WriteOldData] and [Corrupt] change what a store's file holds.
//   - A [SystemDisk] holds a daemon's directory, and becomes full, slow or read-only.
package sick

import (
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/internal/linux"
)

// Rules holds the faults of all hosts' stores, and writes them to a file that the hosts read every 50 ms.
// The faults lie below the staging area. They outlast a restart, but do not affect the probe of a disk.
type Rules struct {
	File string // its directory must exist

	mu       sync.Mutex // guards the fields below
	rules    []*string
	discards []string // rules that precede all others
}

// Env returns the environment variable that a host needs to follow the rules.
func (r *Rules) Env() string { return "CAIRN_DISK_RULES=@" + r.File }

// Add gives all stores of a host a fault until undo is called. rule has the syntax of disk.Rules, such as
// "read at 0..16M fails EIO", "sync slow 250ms" or "any hangs". It takes precedence over earlier ones.
func (r *Rules) Add(host, rule string) (undo func() error, err error) {
	if parsed, err := disk.ParseRules(rule); err != nil { // a host would ignore it
		return nil, err
	} else if len(parsed) != 1 {
		return nil, fmt.Errorf("%q has %d disk rules, expected one", rule, len(parsed))
	}
	line := host + ": " + rule
	return func() error {
		return r.change(func() { r.rules = slices.DeleteFunc(r.rules, func(l *string) bool { return l == &line }) })
	}, r.change(func() { r.rules = slices.Insert(r.rules, 0, &line) })
}

// IgnoreDiscards makes a host's stores keep the data that they discard, whatever other faults they get.
func (r *Rules) IgnoreDiscards(host string) error {
	return r.change(func() { r.discards = append(r.discards, host+": discard lost") })
}

func (r *Rules) change(f func()) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	f()
	lines := slices.Clone(r.discards)
	for _, l := range r.rules {
		lines = append(lines, *l)
	}
	return linux.Replace(r.File, []byte(strings.Join(lines, "\n")))
}
