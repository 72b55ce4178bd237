// This file reads tar archives. archive/tar parses the headers. It would deliver the holes of a sparse
// member as zeros, which takes hours for a large disk, and it does not export the map. So this file takes
// the map from the same headers, and reads the data itself. The GNU tar manual describes the maps under
// "Storing Sparse Files".

package image

import (
	"archive/tar"
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"io"
	"strconv"
	"strings"

	"github.com/cairnstore/cairn/proto/ids"
)

const tarBlock = 512

var errSparseMap = errors.New("invalid map of a sparse file")

// extent is a part of a file that has data.
type extent struct{ offset, length int64 }

// tarMembers returns a function that reads the next member of an archive.
func (o *opener) tarMembers(r io.Reader) func() (member, error) {
	data := &io.LimitedReader{R: r} // the rest of the last member
	var padding int64
	var headers bytes.Buffer
	return func() (member, error) {
		if _, err := io.CopyN(io.Discard, r, data.N); err != nil {
			return member{}, noEOF(err)
		}
		if _, err := io.CopyN(io.Discard, r, padding); err != nil {
			return member{}, err // some programs end the archive here
		}
		headers.Reset()
		h, err := tar.NewReader(io.TeeReader(io.LimitReader(r, tarHeadersMax), &headers)).Next()
		if err != nil && headers.Len() == tarHeadersMax {
			err = o.errLimit("has a member whose headers or sparse map exceed %s", ids.FormatSize(tarHeadersMax))
		}
		if err != nil {
			return member{}, err
		}
		extents, err := extentsOf(h, headers.Bytes())
		if err != nil {
			return member{}, err
		}
		data.N = 0
		for _, e := range extents {
			data.N += e.length
		}
		padding = -(int64(headers.Len()) + data.N) & (tarBlock - 1)
		if h.Typeflag != tar.TypeReg && h.Typeflag != tar.TypeGNUSparse {
			return member{name: h.Name}, nil
		}
		return member{h.Name, uint64(h.Size), func(w *sparse) error { return copyExtents(w, data, extents, h.Size) }}, nil
	}
}

// copyExtents writes a file of the given size, whose extents follow each other in data.
func copyExtents(w *sparse, data io.Reader, extents []extent, size int64) error {
	buf := make([]byte, max(1, min(size, 1<<20)))
	for _, e := range extents {
		w.end = e.offset
		if n, err := io.CopyBuffer(w, io.LimitReader(data, e.length), buf); n < e.length || err != nil {
			return cmp.Or(err, io.ErrUnexpectedEOF)
		}
	}
	w.end = size
	return nil
}

// extentsOf returns the parts of a member that the archive stores after its headers.
func extentsOf(h *tar.Header, headers []byte) ([]extent, error) {
	last := len(headers) - tarBlock // the member's own header, which only a map follows
	for last > 0 && !bytes.HasPrefix(headers[last+257:], []byte("ustar")) {
		last -= tarBlock
	}
	var numbers []string
	switch version, list := h.PAXRecords["GNU.sparse.major"]+h.PAXRecords["GNU.sparse.minor"], h.PAXRecords["GNU.sparse.map"]; {
	case h.Typeflag >= tar.TypeLink && h.Typeflag <= tar.TypeFifo, h.Typeflag == tar.TypeXGlobalHeader:
		return nil, nil
	case h.Typeflag == tar.TypeGNUSparse:
		numbers = oldSparseMap(headers[last:])
	case version == "10": // a count and the pairs, each number on a line, and then padding
		lines := strings.Split(string(headers[last+tarBlock:]), "\n")
		count, err := strconv.Atoi(lines[0])
		if err != nil || count < 0 || count > (len(lines)-1)/2 {
			return nil, errSparseMap
		}
		numbers = lines[1 : 1+2*count]
	case version == "00", version == "01", version == "" && list != "":
		numbers = strings.FieldsFunc(list, func(r rune) bool { return r == ',' })
	case version != "":
		return nil, errSparseMap
	default:
		return []extent{{0, h.Size}}, nil
	}
	var extents []extent
	for end := int64(0); len(numbers) >= 2; numbers = numbers[2:] {
		offset, err1 := strconv.ParseInt(numbers[0], 10, 64)
		length, err2 := strconv.ParseInt(numbers[1], 10, 64)
		if err1 != nil || err2 != nil || offset < end || length < 0 || length > h.Size-offset {
			return nil, errSparseMap
		}
		extents, end = append(extents, extent{offset, length}), offset+length
	}
	return extents, nil
}

// oldSparseMap returns the offsets and lengths, in decimal, of a header in the old GNU format. It has 4
// pairs, and each further block has 21. A number is octal, or binary if its first bit is set.
func oldSparseMap(blocks []byte) (numbers []string) {
	const field = 12
	for pairs := blocks[386:][:4*2*field]; ; pairs = blocks[:21*2*field] {
		for i := 0; i < len(pairs) && (i%(2*field) != 0 || pairs[i] != 0); i += field {
			n, _ := strconv.ParseUint(strings.Trim(string(pairs[i:i+field]), " \x00"), 8, 64) // archive/tar has checked it
			if pairs[i]&0x80 != 0 {
				n = binary.BigEndian.Uint64(pairs[i+field-8:])
			}
			numbers = append(numbers, strconv.FormatUint(n, 10))
		}
		if blocks = blocks[tarBlock:]; len(blocks) < tarBlock {
			return numbers
		}
	}
}

// noEOF is for a place where a file must not end.
func noEOF(err error) error {
	if err == io.EOF {
		return io.ErrUnexpectedEOF
	}
	return err
}
