// This file reads the latest lines of an open log.

package audit

import (
	"bytes"
	"encoding/json"
	"errors"
	"os"
	"slices"
	"strings"
	"time"
)

// searchBytes is how much of each hash chain Recent reads, at most.
const searchBytes = 8 << 20

// Recent returns, newest first, at most n of the latest entries that wanted accepts. It includes those
// of callers beyond their share and without a credential, and verifies nothing.
func (l *Log) Recent(n int, wanted func(Entry) bool) (entries []Entry, err error) {
	if l == nil {
		return nil, nil
	}
	for _, c := range l.chains() {
		files, err := OpenFiles(c.path)
		if errors.Is(err, os.ErrNotExist) {
			continue
		}
		if err != nil {
			return nil, err
		}
		found, err := files.recent(n, wanted)
		if err = errors.Join(err, files.Close()); err != nil {
			return nil, err
		}
		entries = append(entries, found...)
	}
	at := func(e Entry) time.Time {
		t, _ := time.Parse(time.RFC3339Nano, e.Time) // an entry without a time comes last
		return t
	}
	slices.SortStableFunc(entries, func(a, b Entry) int { return at(b).Compare(at(a)) })
	return entries[:min(len(entries), n)], nil
}

func (fs Files) recent(n int, wanted func(Entry) bool) (entries []Entry, err error) {
	left := int64(searchBytes)
	for _, f := range slices.Backward(fs) {
		info, err := f.Stat()
		if err != nil {
			return nil, err
		}
		tail := make([]byte, min(left, info.Size()))
		if _, err := f.ReadAt(tail, info.Size()-int64(len(tail))); err != nil {
			return nil, err
		}
		left -= int64(len(tail))
		for _, line := range slices.Backward(bytes.Split(tail, []byte("\n"))) {
			var e Entry
			if json.Unmarshal(line, &e) != nil || !wanted(e) { // the first and the last line may be partial
				continue
			}
			if entries = append(entries, e); len(entries) == n {
				return entries, nil
			}
		}
	}
	return entries, nil
}

// readRequests are the beginnings of the requests that change nothing on a metadata node.
var readRequests = []string{"HTTP GET", "Query", "Watch"}

// OnlyRead reports whether an entry is of a permitted request that changed nothing, or of a routine one:
// every client asks for the leader, and every daemon reports which keys are in use.
func (e Entry) OnlyRead() bool {
	if e.Ask == "Node" || e.Ask == "Do record_key_use" && e.Outcome == Done {
		return true
	}
	return (e.Outcome == Done || e.Outcome == Started || e.Outcome == closedByCaller) &&
		(strings.HasSuffix(e.Ask, DryRun) || slices.ContainsFunc(readRequests, func(r string) bool { return strings.HasPrefix(e.Ask, r) }))
}

// DryRun follows the name of a request that only asks what it would do.
const DryRun = " (dry run)"
