// This file searches an open log, from its latest line backwards.

package audit

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
)

// MaxFound is the most lines that a search returns.
const MaxFound = 5000

// How much of each hash chain is examined, at most.
const (
	recentBytes = 8 << 20
	searchBytes = 64 << 20
)

// Recent returns, newest first, at most n of the latest entries that wanted accepts. It includes those
// of callers beyond their share and without a credential, and verifies nothing.
func (l *Log) Recent(n int, wanted func(Entry) bool) (entries []Entry, err error) {
	entries, _, err = l.search(context.Background(), scan{lines: n, bytes: recentBytes, wanted: wanted})
	return entries, err
}

// Search is like Recent, but reads further back, and says where it has stopped.
func (l *Log) Search(ctx context.Context, q *pb.AuditSearch) (*pb.AuditLines, error) {
	entries, stopped, err := l.search(ctx, scan{lines: int(min(max(q.Last, 1), MaxFound)), bytes: searchBytes,
		since: q.SinceUnixNs, until: q.UntilUnixNs, wanted: func(e Entry) bool { return e.Matches(q) }})
	rep := &pb.AuditLines{StoppedUnixNs: stopped}
	for _, e := range entries {
		line, merr := json.Marshal(e)
		rep.Lines, err = append(rep.Lines, line), errors.Join(err, merr)
	}
	return rep, err
}

// search runs a scan on each chain. The result is complete back to the time stopped.
func (l *Log) search(ctx context.Context, each scan) (entries []Entry, stopped int64, err error) {
	if l == nil {
		return nil, 0, nil
	}
	for _, c := range l.chains() {
		files, err := OpenFiles(c.path)
		if errors.Is(err, os.ErrNotExist) {
			continue
		}
		if err != nil {
			return nil, 0, err
		}
		s := each
		if err := errors.Join(s.run(ctx, files), files.Close()); err != nil {
			return nil, 0, err
		}
		entries, stopped = append(entries, s.found...), max(stopped, s.stopped)
	}
	slices.SortStableFunc(entries, func(a, b Entry) int { return b.At().Compare(a.At()) })
	if len(entries) > each.lines {
		stopped = max(stopped, entries[each.lines].At().UnixNano()+1)
		entries = entries[:each.lines]
	}
	return entries, stopped, nil
}

// scan is a search of one chain.
type scan struct {
	lines, bytes int   // the most to return and to examine
	since, until int64 // as in pb.AuditSearch
	wanted       func(Entry) bool

	found   []Entry
	stopped int64 // the lines before this time were not examined; 0 if all were
}

func (s *scan) run(ctx context.Context, files Files) error {
	for _, f := range slices.Backward(files) {
		began, _ := firstLineOf(f)
		if !began.IsZero() && s.until != 0 && began.UnixNano() >= s.until {
			continue
		}
		if err := eachLineBackward(ctx, f, s.take); err != nil {
			return err
		}
		if s.stopped != 0 || !began.IsZero() && began.UnixNano() < s.since {
			break
		}
	}
	return nil
}

// take examines a line, and reports whether the scan continues.
func (s *scan) take(line []byte) bool {
	var e Entry
	if json.Unmarshal(line, &e) != nil { // the last line may be partial
		return true
	}
	at := e.At().UnixNano()
	if s.since != 0 && at < s.since || s.until != 0 && at >= s.until {
		return true
	}
	wanted := s.wanted(e)
	if s.bytes -= len(line); s.bytes < 0 || wanted && len(s.found) == s.lines {
		s.stopped = at + 1
		return false
	}
	if wanted {
		s.found = append(s.found, e)
	}
	return true
}

// eachLineBackward calls take for the lines of a file, last first, until it returns false.
func eachLineBackward(ctx context.Context, f *os.File, take func([]byte) bool) error {
	info, err := f.Stat()
	if err != nil {
		return err
	}
	buf := make([]byte, 4*tailBytes)
	for end := info.Size(); end > 0 && ctx.Err() == nil; {
		block := buf[:min(end, int64(len(buf)))]
		end -= int64(len(block))
		if _, err := f.ReadAt(block, end); err != nil {
			return err
		}
		if cut := bytes.IndexByte(block, '\n'); end > 0 && cut >= 0 { // the next block has all of the first line
			block, end = block[cut:], end+int64(cut)
		}
		for _, line := range slices.Backward(bytes.Split(block, []byte("\n"))) {
			if !take(line) {
				return nil
			}
		}
	}
	return ctx.Err()
}

// At returns the time of an entry, or the zero time if it has none.
func (e Entry) At() time.Time {
	t, _ := time.Parse(time.RFC3339Nano, e.Time)
	return t
}

// Matches reports whether an entry has the text and is of the kinds that a search asks for.
func (e Entry) Matches(q *pb.AuditSearch) bool {
	if !q.Reads && e.OnlyRead() || !q.Machines && e.machinesOwn() {
		return false
	}
	all := strings.Join([]string{e.Who, e.For, e.From, e.Client, e.Ask, e.Of, e.Outcome, e.With, e.Event}, " ")
	return strings.Contains(strings.ToLower(all), strings.ToLower(q.Text))
}

// upkeep lists the frequent requests with which machines keep the cluster running.
var upkeep = setOf(`update_task report_run allocate charge_chunks change_members move_chunks dropped_copies mark_stores mark_clients keep_layer
	prune_layer lend_volume begin_epoch record_key_use Refuse ChangeKey`)

// machinesOwn reports whether an entry is of a call that no user has asked for. Users too call with a
// metadata node's key or without a key, so only the request tells those calls apart.
func (e Entry) machinesOwn() bool {
	who := keyring.Peer{Name: e.Who}
	if isUser(who) || e.For != "" && e.Event != "" {
		return false
	}
	return who.Is("host") && e.For == "" || upkeep[strings.TrimPrefix(e.Ask, "Do ")]
}

// readRequests are the beginnings of the requests that change nothing on a metadata node.
var readRequests = []string{"HTTP GET", "Query", "Watch", "SearchAudit"}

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
