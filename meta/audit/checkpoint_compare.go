package audit

import (
	"bufio"
	"bytes"
	"io"
	"slices"
	"time"
)

// This file compares an audit log with the checkpoints in the cluster's events. An attacker who can
// write the file can rewrite it with a valid hash chain, but the new hashes will not match the
// checkpoints.

// Note is a checkpoint: a line that the cluster recorded as the last one of an audit log.
type Note struct {
	Of     string // the node or host that owns the log
	Sha256 string
	Time   time.Time
}

// Compared is the result of comparing a log with the checkpoints.
type Compared struct {
	Of    string // the log's owner; "" if no line matches a checkpoint
	Found int
	Gone  []Note // checkpointed lines that are missing
	// Strange means that no line matches although checkpoints were taken before and after the log's
	// end, so the cluster has never seen this file.
	Strange bool
}

// noteEvery is the longest interval between checkpoints of a growing log.
const noteEvery = 2 * time.Hour

// Compare looks for the checkpointed lines, in the order of notes, in the files of one log, oldest
// first. Checkpoints before the first match are not reported as missing, because they may have been
// rotated away.
func Compare(notes []Note, files ...io.Reader) (c Compared, err error) {
	lines, first, last := map[string]bool{}, "", []byte(nil)
	for _, n := range notes {
		lines[n.Sha256] = false // until it is found
	}
	for _, f := range files {
		in := bufio.NewReaderSize(f, tailBytes)
		for {
			b, err := in.ReadSlice('\n')
			if err == io.EOF {
				break
			}
			if err == bufio.ErrBufferFull {
				return c, errLongLine
			}
			if err != nil {
				return c, err
			}
			if last == nil {
				_, first = begin(b)
			}
			last = bytes.Clone(b[:len(b)-1])
			sum := hash(last)
			if _, noted := lines[sum]; noted {
				lines[sum] = true
			}
		}
	}
	count := map[string]int{}
	for _, n := range notes {
		if lines[n.Sha256] {
			if count[n.Of]++; count[n.Of] > c.Found {
				c.Of, c.Found = n.Of, count[n.Of]
			}
		}
	}
	if c.Of == "" {
		end, _ := begin(last)
		earlier := slices.ContainsFunc(notes, func(n Note) bool { return n.Time.Before(end) })
		later := slices.ContainsFunc(notes, func(n Note) bool { return n.Time.After(end.Add(noteEvery)) })
		c.Strange = earlier && later
		return c, nil
	}
	there := first == "" // the files begin with the log's very first line
	for _, n := range notes {
		switch {
		case n.Of != c.Of:
		case lines[n.Sha256]:
			there = true
		case there:
			c.Gone = append(c.Gone, n)
		}
	}
	return c, nil
}
