// This file is added to meta/state while tests are recorded. Its Apply wraps the real one.

package state

import (
	"bytes"
	"encoding/gob"
	"fmt"
	"maps"
	"os"
	"runtime"
	"strings"
	"sync"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/proto/pb"
)

// Tests that go beyond these limits repeat themselves to reach a limit of the state.
const (
	recordedPerTest = 400  // commands
	recordedKeys    = 2000 // in a state
)

type recordedWrite struct {
	Key, Value []byte
	Deleted    bool
}

// recordedEntry is decoded as an entry of record_test.go.
type recordedEntry struct {
	Test    string
	Log     int
	Version uint32
	Direct  []recordedWrite
	Command []byte
}

type recordedLog struct {
	number int
	last   map[string][]byte // the state after its last command
}

var (
	recorderMu     sync.Mutex // guards all below
	recorder       = gob.NewEncoder(os.NewFile(3, "recording"))
	recordedLogs   = map[KV]*recordedLog{}
	recordedCounts = map[string]int{}
)

func Apply(kv KV, cmd *pb.Command) *pb.Result {
	recorderMu.Lock()
	defer recorderMu.Unlock()
	test := callingTest()
	if recordedCounts[test]++; recordedCounts[test] > recordedPerTest {
		return applyUnrecorded(kv, cmd)
	}
	command, err := proto.MarshalOptions{Deterministic: true}.Marshal(cmd)
	pairs := recordedPairs(kv)
	if err != nil || pairs == nil {
		return applyUnrecorded(kv, cmd)
	}
	if recordedLogs[kv] == nil {
		recordedLogs[kv] = &recordedLog{number: len(recordedLogs)}
	}
	log := recordedLogs[kv]
	e := recordedEntry{Test: test, Log: log.number, Version: FormatOf(kv), Command: command}
	for k, v := range pairs {
		if old, had := log.last[k]; !had || !bytes.Equal(old, v) {
			e.Direct = append(e.Direct, recordedWrite{Key: []byte(k), Value: v})
		}
	}
	for k := range log.last {
		if _, has := pairs[k]; !has {
			e.Direct = append(e.Direct, recordedWrite{Key: []byte(k), Deleted: true})
		}
	}
	if err := recorder.Encode(e); err != nil {
		panic(err)
	}
	res := applyUnrecorded(kv, cmd)
	log.last = maps.Clone(recordedPairs(kv))
	return res
}

// recordedPairs returns the content of a state, or nil if it is not recorded. Other types of KV are
// temporary views, or count their reads.
func recordedPairs(kv KV) (pairs map[string][]byte) {
	if mem, is := kv.(*Mem); is {
		pairs = mem.m
	} else if fmt.Sprintf("%T", kv) == "*metarig.sortedKV" {
		pairs = map[string][]byte{}
		kv.Scan(nil, nil, func(k, v []byte) bool { pairs[string(k)] = v; return true })
	}
	if len(pairs) > recordedKeys {
		return nil
	}
	return pairs
}

func callingTest() (test string) {
	pcs := make([]uintptr, 64)
	for _, pc := range pcs[:runtime.Callers(0, pcs)] {
		if _, name, is := strings.Cut(runtime.FuncForPC(pc-1).Name(), ".Test"); is {
			test, _, _ = strings.Cut(name, ".")
		}
	}
	return "Test" + test
}
