// Package check records the I/O that clients of a block device observed and decides whether a
// single correct disk could have produced it.
//
// [Load] runs verified random I/O against a [Device] and records it in a [History]. [Linearizable]
// checks a history for linearizability (P1), and [Durable] for durability (P2) and crash
// consistency (P3). The package starts no processes and injects no faults; see chaos/cluster and
// chaos/fault for that.
package check

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"sync"
	"time"

	"github.com/cairnstore/cairn/internal/text"
)

// Kind is the type of an operation.
type Kind uint8

// The kinds of operation in a history.
const (
	Read  Kind = iota // Value is the value read
	Write             // Value is the value written
	Flush             // Block and Value are unused
)

func (k Kind) String() string {
	switch k {
	case Read:
		return "read"
	case Write:
		return "write"
	case Flush:
		return "flush"
	}
	return fmt.Sprintf("kind %d", uint8(k))
}

// Value identifies the content of a block. Zero means all zero bytes: the block was never written,
// or was trimmed. Every write uses a new, unique value.
type Value uint64

// Torn is the value of a read whose bytes match no single write.
const Torn = ^Value(0)

// String formats the value as Load assigns it: client.number.
func (v Value) String() string {
	switch v {
	case 0:
		return "zeroes"
	case Torn:
		return "torn bytes"
	}
	return fmt.Sprintf("%d.%d", uint64(v)>>ValueClientShift, uint64(v)&(1<<ValueClientShift-1))
}

// ValueClientShift is the bit position of the client in a Value. It gives each client 2^40 values.
const ValueClientShift = 40

// Op is one operation on one register, which is a whole block or a part of one (see RegisterName).
// Times are monotonic nanoseconds since the history began, and InvokeNs ≤ ReturnNs. Unknown means
// that no response arrived: such a read carries no information, and such a write may take effect at
// any time after InvokeNs.
type Op struct {
	Client   int    `json:"client"`
	Kind     Kind   `json:"kind"`
	Block    uint64 `json:"block"`
	Value    Value  `json:"value"`
	InvokeNs int64  `json:"invokeNs"`
	ReturnNs int64  `json:"returnNs"`
	Unknown  bool   `json:"unknown,omitempty"`
	Durable  bool   `json:"durable,omitempty"` // a FUA write, which is on stable storage once acknowledged
	Resent   int    `json:"resent,omitempty"`  // how often it was resent after a lost connection
}

// History collects operations from concurrent goroutines. An operation that is begun but never
// ended has an unknown outcome. A history grows without limit, by one Op (72 bytes) per Begin.
type History struct {
	start time.Time

	mu  sync.Mutex
	ops []Op // guarded by mu
}

// NewHistory starts an empty history; its clock starts now.
func NewHistory() *History { return &History{start: time.Now()} }

// Begin records the invocation of an operation and returns its token for End.
// For a write, v is the value written; for a read it is ignored.
func (h *History) Begin(client int, k Kind, block uint64, v Value) int {
	return h.begin(Op{Client: client, Kind: k, Block: block, Value: v})
}

func (h *History) begin(op Op) int {
	h.mu.Lock()
	defer h.mu.Unlock()
	// The clock is read under the lock, so tokens are in invocation order.
	op.InvokeNs, op.Unknown = time.Since(h.start).Nanoseconds(), true
	h.ops = append(h.ops, op)
	return len(h.ops) - 1
}

// End records a successful response. For a read, v is the value read.
func (h *History) End(token int, v Value) {
	now := time.Since(h.start).Nanoseconds()
	h.mu.Lock()
	defer h.mu.Unlock()
	op := &h.ops[token]
	op.ReturnNs, op.Unknown = now, false
	if op.Kind == Read {
		op.Value = v
	}
}

// endAll ends the entries of one request with the same response time. For a flush, values may be
// empty.
func (h *History) endAll(tokens []int, values []Value) {
	h.mu.Lock()
	defer h.mu.Unlock()
	now := time.Since(h.start).Nanoseconds()
	for i, token := range tokens {
		op := &h.ops[token]
		op.ReturnNs, op.Unknown = now, false
		if op.Kind == Read {
			op.Value = values[i]
		}
	}
}

// resent records how often the operations were resent.
func (h *History) resent(tokens []int, times int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, token := range tokens {
		h.ops[token].Resent = times
	}
}

// Add appends an operation whose times the caller has set.
func (h *History) Add(op Op) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.ops = append(h.ops, op)
}

// Ops returns a copy of all operations in order of Begin.
func (h *History) Ops() []Op {
	h.mu.Lock()
	defer h.mu.Unlock()
	return append([]Op(nil), h.ops...)
}

// Save writes the history to a file as JSON, one operation per line.
func (h *History) Save(name string) error {
	f, err := os.Create(name)
	if err != nil {
		return fmt.Errorf("cannot save the history: %w", err)
	}
	enc := json.NewEncoder(f)
	for _, op := range h.Ops() {
		if err := enc.Encode(op); err != nil {
			return fmt.Errorf("cannot save the history to %s: %w", name, errors.Join(err, f.Close()))
		}
	}
	if err := f.Close(); err != nil {
		return fmt.Errorf("cannot save the history to %s: %w", name, err)
	}
	return nil
}

// maxSavedOps is several hours of a busy load.
const maxSavedOps = 100_000_000

// LoadHistory reads a file written by Save, so that it can be checked again.
func LoadHistory(name string) (*History, error) {
	f, err := os.Open(name)
	if err != nil {
		return nil, fmt.Errorf("cannot read the history: %w", err)
	}
	defer f.Close()
	h := NewHistory()
	for dec := json.NewDecoder(text.Reader(f)); dec.More(); {
		if len(h.ops) == maxSavedOps {
			return nil, fmt.Errorf("%s has more than %d operations: save shorter runs", name, maxSavedOps)
		}
		var op Op
		if err := dec.Decode(&op); err != nil {
			return nil, fmt.Errorf("%s is not a saved history: %w", name, err)
		}
		h.ops = append(h.ops, op)
	}
	return h, nil
}

// NowNs returns the current time on the history's clock.
func (h *History) NowNs() int64 { return time.Since(h.start).Nanoseconds() }

// Longest returns the highest latency among the completed operations that were in flight at any
// time between fromNs and toNs.
func (h *History) Longest(fromNs, toNs int64) time.Duration {
	h.mu.Lock()
	defer h.mu.Unlock()
	longest := int64(0)
	for _, op := range h.ops {
		if !op.Unknown && op.InvokeNs <= toNs && op.ReturnNs >= fromNs {
			longest = max(longest, op.ReturnNs-op.InvokeNs)
		}
	}
	return time.Duration(longest)
}

// FirstAnswer returns the earliest response time among the operations invoked at or after fromNs.
// ok is false if none has completed yet.
func (h *History) FirstAnswer(fromNs int64) (atNs int64, ok bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, op := range h.ops {
		if !op.Unknown && op.InvokeNs >= fromNs && (!ok || op.ReturnNs < atNs) {
			atNs, ok = op.ReturnNs, true
		}
	}
	return atNs, ok
}
