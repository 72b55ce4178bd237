// This file defines how summaries are encoded in Pages.

package store

import (
	"math/bits"
	"strings"

	"github.com/cairnstore/cairn/proto/ids"
)

// A record's key is summaryPrefix, its kind, and the fields of a page's key. Its value ends with a
// checksum like a page's, and is no longer than TaggedPageBytes. Before the checksum there is:
//
//	chunk     for each saved page: n u16, form u8, data u8, hash u32, top u64, and details of 16 bytes
//	          unless the form is evictedFull; then 1 if the volume has tags, or else 0
//	segments  version u64, segments in the store u32; for each segment: live u32, marks u64, markRecords u32
//	journal   version u64; the key of each page that this version saves or deletes
const (
	summaryPrefix = "\x00\x00\x00\x00\x00\x00\x00\x00" // no page has volume 0

	chunkRecord    = 'c' // pages n*recordPages and up, of one layer of a chunk
	segmentsRecord = 's' // segments n*recordSegments and up
	journalRecord  = 'j'

	recordPages    = 128
	recordSegments = 256

	packedFixed   = 2 + 1 + 1 + 4 + 8
	countersFixed = 8 + 4
	counterBytes  = 4 + 8 + 4
)

// summaryKey is the decoded key of a record.
type summaryKey struct {
	kind byte
	pageKey
}

var journalKey = summaryKey{kind: journalRecord}

func segmentsKey(n uint32) summaryKey { return summaryKey{segmentsRecord, pageKey{n: n}} }

func (k summaryKey) encode() []byte {
	return k.appendTo(append(append(make([]byte, 0, len(summaryPrefix)+1+keyBytes), summaryPrefix...), k.kind))
}

func parseSummaryKey(b []byte) (k summaryKey, ok bool) {
	if len(b) != len(summaryPrefix)+1+keyBytes || !strings.HasPrefix(string(b), summaryPrefix) {
		return k, false
	}
	k.kind = b[len(summaryPrefix)]
	k.pageKey, ok = parseKey(b[len(summaryPrefix)+1:])
	return k, ok && k.kind == chunkRecord || k == segmentsKey(k.n) || k == journalKey
}

// record returns the record with a content, or its deletion if that is nil.
func (k summaryKey) record(content []byte) SavedPage {
	key := k.encode()
	if content == nil {
		return SavedPage{Key: key}
	}
	return SavedPage{key, le.AppendUint32(content, pageSum(key, content))}
}

// contentOf verifies a record's checksum, and returns what precedes it.
func contentOf(r SavedPage) ([]byte, error) {
	n := len(r.Page) - 4
	if n < 0 || le.Uint32(r.Page[n:]) != pageSum(r.Key, r.Page[:n]) {
		return nil, errPage
	}
	return r.Page[:n], nil
}

func appendBool(b []byte, set bool) []byte {
	if set {
		return append(b, 1)
	}
	return append(b, 0)
}

func appendPacked(b []byte, p packedPage) []byte {
	b = append(le.AppendUint16(b, p.n), byte(p.form), p.data)
	b = le.AppendUint64(le.AppendUint32(b, p.ref), uint64(p.top))
	if p.form == evictedFull {
		return b
	}
	return le.AppendUint64(le.AppendUint64(b, p.details[0]), p.details[1])
}

// cutPacked decodes the page at the start of b. It rejects locations beyond blocks, the size of the disk.
func cutPacked(b []byte, blocks uint64) (p packedPage, rest []byte, ok bool) {
	if len(b) < packedFixed {
		return p, nil, false
	}
	p.summary = summary{n: le.Uint16(b), form: form(b[2]), data: b[3], ref: le.Uint32(b[4:]), top: ids.Version(le.Uint64(b[8:]))}
	if b = b[packedFixed:]; p.form == evictedFull {
		p.details = allBlocks
		return p, b, p.data == pageBlocks
	}
	if len(b) < 16 {
		return p, nil, false
	}
	p.details = blockSet{le.Uint64(b), le.Uint64(b[8:])}
	switch filled := uint8(bits.OnesCount64(p.details[0]) + bits.OnesCount64(p.details[1])); p.form {
	case packedUniform:
		e := p.uniformEntry()
		ok = p.data == 0 && e.kind != kindData && e.kind <= kindPoison && (e.loc == 0 || e.loc >= logStart && e.loc < blocks)
	case evictedPlain:
		ok = p.data == filled
	case evictedMixed:
		ok = p.data < filled
	}
	return p, b[16:], ok
}
