// This file implements per-export request counters and latency histograms.

package nbd

import (
	"time"

	"github.com/cairnstore/cairn/internal/latency"
	"github.com/cairnstore/cairn/proto/status"
)

// OpClass groups commands for statistics.
type OpClass uint8

// The classes, in display order.
const (
	ClassRead OpClass = iota
	ClassWrite
	ClassFlush
	ClassTrim
	ClassZero
	ClassCache
	ClassStatus
	ClassOther // unknown commands, which are rejected
	ClassCount
)

// String returns the class's name.
func (c OpClass) String() string {
	return [...]string{"read", "write", "flush", "trim", "zero", "cache", "block-status", "other"}[c]
}

// ClassOf returns the class of a command.
func ClassOf(cmd uint16) OpClass {
	if int(cmd) < len(classes) {
		return classes[cmd]
	}
	return ClassOther
}

var classes = [...]OpClass{CmdRead: ClassRead, CmdWrite: ClassWrite, CmdDisc: ClassOther, CmdFlush: ClassFlush, CmdTrim: ClassTrim,
	CmdWriteZeroes: ClassZero, CmdCache: ClassCache, CmdBlockStatus: ClassStatus}

// Histogram counts durations.
type Histogram = latency.Histogram

// BucketMaxUs returns the largest value of bucket i, in µs.
func BucketMaxUs(i int) uint64 { return latency.BucketMaxUs(i) }

// OpStats holds the counters for one class of commands.
type OpStats struct {
	Done    uint64 // completed, including failures
	Failed  uint64
	Bytes   uint64    // of successful requests
	Latency Histogram // from a request's arrival to its reply
}

// Stats holds the counters of an export, or of one connection to it.
type Stats struct {
	Ops     [ClassCount]OpStats
	Errors  uint64        // requests failed by the volume, not by validation
	ErrorAt time.Duration // time of the last such error, by the server's clock
	Error   status.Kind   // its kind
}

// Erred records that the volume failed a request, unless the error only means that the volume is no
// longer served here.
func (s *Stats) Erred(kind status.Kind, now time.Duration) {
	switch kind {
	case status.OK, status.Shutdown, status.Fenced, status.Permission:
		return
	}
	s.Errors, s.ErrorAt, s.Error = s.Errors+1, now, kind
}

// Note counts one completed request.
func (s *Stats) Note(cmd uint16, n uint32, took time.Duration, failed bool) {
	o := &s.Ops[ClassOf(cmd)]
	o.Done++
	if failed {
		o.Failed++
	} else {
		o.Bytes += uint64(n)
	}
	o.Latency.Add(took)
}

// Merge adds the counters of o, which may be nil.
func (s *Stats) Merge(o *Stats) {
	if o == nil {
		return
	}
	if s.Errors += o.Errors; o.Errors > 0 && o.ErrorAt >= s.ErrorAt {
		s.ErrorAt, s.Error = o.ErrorAt, o.Error
	}
	for i := range s.Ops {
		a, b := &s.Ops[i], &o.Ops[i]
		if b.Done == 0 {
			continue
		}
		a.Done += b.Done
		a.Failed += b.Failed
		a.Bytes += b.Bytes
		a.Latency.SumUs += b.Latency.SumUs
		a.Latency.MaxUs = max(a.Latency.MaxUs, b.Latency.MaxUs)
		for k := range a.Latency.Counts {
			a.Latency.Counts[k] += b.Latency.Counts[k]
		}
	}
}
