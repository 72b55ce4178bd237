// This file loads a raft snapshot into the state.

package server

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"

	"github.com/dgraph-io/badger/v4"
	bpb "github.com/dgraph-io/badger/v4/pb"
	"github.com/dgraph-io/ristretto/v2/z"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/status"
)

// Restore implements raft.FSM. It replaces the state with a snapshot, and marks the state as
// complete only after the hash is verified.
func (f *fsm) Restore(rc io.ReadCloser) (err error) {
	defer func() { err = errors.Join(err, rc.Close()) }()
	defer f.lockAll()()
	f.broken = true // on failure, raft would keep applying entries to the partial state
	if err := f.wipe(); err != nil {
		return err
	}
	// The mark is written last. A state that has pairs but no mark is not trusted.
	applied, hash, words, err := load(f.db, bufio.NewReaderSize(rc, 1<<20), f.room)
	if err != nil {
		return fmt.Errorf("restoring a metadata snapshot: %w", err)
	}
	kv := newView(f.db)
	used := state.FormatOf(kv)
	kv.close()
	if kv.err != nil {
		return kv.err
	}
	if used > f.knows {
		f.outdated(used)
		return tooNew(used, f.knows)
	}
	if err := setMark(f.db, mark(applied, hash, 0)); err != nil {
		return err
	}
	f.applied, f.hash, f.words, f.format, f.broken = applied, hash, words, used, false
	f.news.begin(applied)
	f.beginClock()
	return nil
}

// load writes a snapshot's pairs directly as Badger tables, which requires key order. Pairs that
// are out of order are inserted afterwards. room may abort the load between two pieces.
func load(db *badger.DB, r io.Reader, room func() error) (applied, sum, words uint64, err error) {
	sw := db.NewStreamWriter()
	if err := sw.Prepare(); err != nil {
		sw.Cancel()
		return 0, 0, 0, err
	}
	const piece = 1 << 20
	buf := z.NewBuffer(piece+piece/4, "meta")
	defer func() { err = errors.Join(err, buf.Release()) }()
	var last []byte
	var late [][2][]byte
	write := func() error {
		defer buf.Reset()
		if room != nil {
			if err := room(); err != nil {
				return err
			}
		}
		return sw.Write(buf)
	}
	applied, sum, err = readPairs(r, func(k, v []byte) error {
		words += state.HashWords(k, v)
		if bytes.Compare(k, last) <= 0 {
			late = append(late, [2][]byte{k, v})
			return nil
		}
		last = k
		badger.KVToBuffer(&bpb.KV{Key: k, Value: v, Version: 1}, buf)
		if buf.LenNoPadding() < piece {
			return nil
		}
		return write()
	})
	if err == nil {
		err = write()
	}
	if err != nil {
		sw.Cancel()
		return 0, 0, 0, err
	}
	if err := sw.Flush(); err != nil {
		return 0, 0, 0, err
	}
	wb := db.NewWriteBatch()
	defer wb.Cancel()
	for _, kv := range late {
		if err := wb.Set(kv[0], kv[1]); err != nil {
			return 0, 0, 0, err
		}
	}
	return applied, sum, words, wb.Flush()
}

// readPairs reads a snapshot to its end and verifies its hash. The pairs passed to fn are valid
// only if readPairs returns no error.
func readPairs(r io.Reader, fn func(k, v []byte) error) (applied, sum uint64, err error) {
	if applied, err = readApplied(r); err != nil {
		return 0, 0, err
	}
	for count := uint64(0); ; count++ {
		var n [8]byte
		if _, err := io.ReadFull(r, n[:4]); err != nil {
			return 0, 0, err
		}
		klen := binary.BigEndian.Uint32(n[:])
		if klen == 0 {
			var tail [16]byte
			if _, err := io.ReadFull(r, tail[:]); err != nil {
				return 0, 0, err
			}
			if binary.BigEndian.Uint64(tail[:]) != count || binary.BigEndian.Uint64(tail[8:]) != sum {
				return 0, 0, status.Errorf(status.Corrupt, "hash mismatch")
			}
			return applied, sum, nil
		}
		if _, err := io.ReadFull(r, n[4:]); err != nil {
			return 0, 0, err
		}
		vlen := binary.BigEndian.Uint32(n[4:])
		if klen > 1<<16 || vlen > 1<<26 {
			return 0, 0, status.Errorf(status.Corrupt, "oversized key-value pair of %d and %d bytes", klen, vlen)
		}
		kv := make([]byte, klen+vlen)
		if _, err := io.ReadFull(r, kv); err != nil {
			return 0, 0, err
		}
		k, v := kv[:klen:klen], kv[klen:]
		sum += state.HashPair(k, v)
		if err := fn(k, v); err != nil {
			return 0, 0, err
		}
	}
}

// readApplied reads the start of a snapshot, and returns the index of its last command.
func readApplied(r io.Reader) (uint64, error) {
	var head [16]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return 0, err
	}
	if string(head[:8]) != snapMagic {
		return 0, status.Errorf(status.Unsupported, "unsupported format %q", head[:8])
	}
	return binary.BigEndian.Uint64(head[8:]), nil
}
