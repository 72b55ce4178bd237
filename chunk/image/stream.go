// This file reads a raw image from a web server in order, without a temporary file, so that another
// process can continue where this one has stopped.

package image

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding"
	"errors"
	"io"
	"time"
)

const (
	tailBytes = 512              // that the detection of a format needs
	tailWait  = 10 * time.Second // for them: a server may allow only one connection
)

// Position is how far a Stream has been read. It is stored as JSON.
type Position struct {
	Size    int64  `json:"size"`
	Version string `json:"version"` // see versionOf
	Offset  int64  `json:"offset"`
	// Hash is the state of the SHA-256 of the bytes before Offset, so the checksum covers the whole
	// file however often the download is interrupted.
	Hash []byte `json:"hash,omitempty"`
}

// Stream is a raw image that is being downloaded. It is not safe for concurrent use.
type Stream struct {
	o  *opener
	at Position
	in *download // at the position; nil if it is not connected
}

// OpenStream is Open for a URL. It returns a Stream instead of an Image if the download can be
// resumed: the image is raw, and the server sends ranges and identifies the file's version.
func OpenStream(ctx context.Context, s Source) (*Stream, *Image, error) {
	o := newOpener(s)
	in, err := o.begin(ctx)
	if err != nil {
		return nil, nil, err
	}
	if o.resumable(ctx, in.body) {
		in.stream = true
		return &Stream{o: o, at: in.at, in: in}, nil, nil
	}
	o.begun = in
	img, err := o.image(ctx)
	return nil, img, err
}

// ResumeStream returns a Stream at the position of an earlier one. It makes no request yet.
func ResumeStream(s Source, at Position) *Stream {
	return &Stream{o: newOpener(s), at: at}
}

// resumable reports whether a download that has just begun can be a Stream.
func (o *opener) resumable(ctx context.Context, rep *response) bool {
	tail := Position{Size: rep.ContentLength, Version: versionOf(rep), Offset: rep.ContentLength - tailBytes}
	if tail.Size < headBytes || tail.Version == "" || rep.Header.Get("Accept-Ranges") != "bytes" || !o.isRaw(rep, nil) {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, tailWait)
	defer cancel()
	part, err := get(ctx, rep.Request.URL.String(), tail.Offset) // after redirects, so from the same mirror
	if err != nil {
		return false
	}
	defer part.close()
	last, err := part.Peek(tailBytes)
	return err == nil && tail.continuesWith(part) && o.isRaw(rep, last)
}

// isRaw reports whether an unread file, which ends with tail, is to be imported as it is.
func (o *opener) isRaw(rep *response, tail []byte) bool {
	head, err := rep.Peek(headBytes)
	if err != nil {
		return false
	}
	form, err := o.choose(recognise(head, tail, rep.ContentLength), rep.ContentLength)
	return err == nil && form.name == Raw
}

// StartsRaw reports whether the declared format and the beginning of a file of the given size are
// those of a raw image. It reads nothing from the returned reader, which replaces r.
func (s Source) StartsRaw(r io.Reader, size int64) (bool, io.Reader, error) {
	o, in := newOpener(s), bufio.NewReaderSize(r, headBytes)
	if declared, _ := cmp.Or(o.required, o.named).outer(); declared == "vpc" || declared == "dmg" { // these show at the end
		return false, in, nil
	}
	head, _ := in.Peek(headBytes) // the caller meets the error again
	form, err := o.choose(recognise(head, nil, size), size)
	if err == nil && form.refusal != "" {
		err = o.refuse(form, bytes.NewReader(head))
	}
	return form.name == Raw, in, err
}

// Tail is a writer that keeps the end of a file.
type Tail struct{ last []byte }

// Write implements io.Writer.
func (t *Tail) Write(p []byte) (int, error) {
	t.last = append(t.last, p[max(0, len(p)-tailBytes):]...)
	t.last = t.last[max(0, len(t.last)-tailBytes):]
	return len(p), nil
}

// EndsRaw returns an error unless a file for which StartsRaw holds is a raw image to its end.
func (s Source) EndsRaw(t *Tail, size int64) error {
	o := newOpener(s)
	form, err := o.choose(recognise(nil, t.last, size), size)
	if err == nil && form.name != Raw {
		return o.errUndeclared(form)
	}
	return err
}

// Position returns the position after the last successful Fill.
func (s *Stream) Position() Position { return s.at }

// Rewind returns to the start of the image.
func (s *Stream) Rewind() {
	if s.at.Offset > 0 {
		s.Close()
		s.at.Offset, s.at.Hash = 0, nil
	}
}

// Close ends the download.
func (s *Stream) Close() {
	if s.in != nil {
		s.in.close()
		s.in = nil
	}
}

// Connect prepares the stream for Fill, which ends with ctx.
func (s *Stream) Connect(ctx context.Context) error {
	if s.in != nil || s.at.Offset == s.at.Size {
		return nil
	}
	in := &download{o: s.o, ctx: ctx, at: s.at, sum: sha256.New(), stream: true, answered: true}
	if s.at.Offset > 0 {
		if err := in.sum.(encoding.BinaryUnmarshaler).UnmarshalBinary(s.at.Hash); err != nil {
			return err
		}
	}
	err := in.connect()
	if err == nil {
		s.in = in
	}
	return err
}

// Fill reads the next len(p) bytes, which must not exceed the image. With the last ones it verifies
// the checksum, so a position at the end is that of a verified image. An error closes the stream.
func (s *Stream) Fill(p []byte) (err error) {
	if s.in == nil {
		return errors.New("the download is not connected")
	}
	defer func() {
		if err != nil {
			s.Close()
		}
	}()
	if _, err := io.ReadFull(s.in, p); err != nil {
		return err
	}
	next := s.in.at
	if next.Offset == next.Size {
		if err := s.o.compare(s.in.sum.Sum(nil)); err != nil {
			return err
		}
	}
	if next.Hash, err = s.in.sum.(encoding.BinaryMarshaler).MarshalBinary(); err == nil {
		s.at = next
	}
	return err
}
