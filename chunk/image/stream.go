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
	"fmt"
	"hash"
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/cairnstore/cairn/proto/status"
)

const (
	tailBytes  = 512              // that the detection of a format needs
	tailWait   = 10 * time.Second // for them: a server may allow only one connection
	versionMax = 256              // bytes of an ETag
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
	o    *opener
	at   Position
	sum  hash.Hash
	body *response // nil if it is not connected
}

// response is a server's answer, whose first bytes can be examined before they are read.
type response struct {
	*http.Response
	*bufio.Reader
}

func (r *response) close() { _ = r.Body.Close() } // reading reports every error

// OpenStream is Open for a URL. It returns a Stream instead of an Image if the download can be
// resumed: the image is raw, and the server sends ranges and identifies the file's version.
func OpenStream(ctx context.Context, s Source) (*Stream, *Image, error) {
	o := newOpener(s)
	rep, err := o.begin(ctx)
	if err != nil {
		return nil, nil, err
	}
	if o.resumable(ctx, rep) {
		return &Stream{o: o, at: Position{Size: rep.ContentLength, Version: versionOf(rep)}, sum: sha256.New(), body: rep}, nil, nil
	}
	o.begun = rep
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

// versionOf identifies a file's content, or returns "". It covers the location after redirects, because
// two files can have the same validator. The query is left out: it often holds a signature that expires.
func versionOf(rep *response) string {
	validator, u := validatorOf(rep), rep.Request.URL
	if validator == "" {
		return ""
	}
	return fmt.Sprintf("%s %.8x", validator, sha256.Sum256([]byte(u.Hostname()+"/"+strings.TrimPrefix(u.Path, "/"))))
}

// validatorOf returns a header that changes with a file's content, or "". A modification time does only
// if its second was over when the server answered.
func validatorOf(rep *response) string {
	if tag := rep.Header.Get("ETag"); strings.HasPrefix(tag, `"`) && len(tag) <= versionMax { // not a weak one
		return tag
	}
	modified, err := http.ParseTime(rep.Header.Get("Last-Modified"))
	now, nerr := http.ParseTime(rep.Header.Get("Date"))
	if err != nil || nerr != nil || !now.After(modified) {
		return ""
	}
	return modified.UTC().Format(http.TimeFormat)
}

// continuesWith reports whether rep has the rest of the same file.
func (p Position) continuesWith(rep *response) bool {
	return rep.StatusCode == http.StatusPartialContent && p.Version != "" && versionOf(rep) == p.Version &&
		rep.Header.Get("Content-Range") == fmt.Sprintf("bytes %d-%d/%d", p.Offset, p.Size-1, p.Size)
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
	if s.body != nil {
		s.body.close()
		s.body = nil
	}
}

// Connect prepares the stream for Fill. If the server does not confirm that the file is the same, as
// another mirror would not, the bytes before the position are downloaded again and must be equal.
func (s *Stream) Connect(ctx context.Context) error {
	if s.body != nil || s.at.Offset == s.at.Size {
		return nil
	}
	s.sum = sha256.New()
	if s.at.Offset > 0 {
		rep, err := get(ctx, s.o.Path, s.at.Offset)
		if err != nil {
			return err
		}
		if s.at.continuesWith(rep) {
			s.body = rep
			s.o.Say("continuing the download of %s at byte %d", s.o.name, s.at.Offset)
			return s.sum.(encoding.BinaryUnmarshaler).UnmarshalBinary(s.at.Hash)
		}
		rep.close()
	}
	rep, err := get(ctx, s.o.Path, 0)
	if err != nil {
		return err
	}
	if err := s.catchUp(rep); err != nil {
		rep.close()
		return err
	}
	s.body, s.at.Version = rep, versionOf(rep)
	return nil
}

// catchUp reads a whole file up to the position, and compares it with what was read before.
func (s *Stream) catchUp(rep *response) error {
	switch code := rep.StatusCode; {
	case code >= http.StatusInternalServerError || code == http.StatusTooManyRequests:
		return status.Errorf(status.Unavailable, "cannot download %s: the server returned %s", s.o.name, rep.Status)
	case code != http.StatusOK:
		return s.o.errNoImage(rep)
	case rep.ContentLength != s.at.Size:
		return ErrChanged(s.o.name)
	}
	if _, err := rep.Peek(headBytes); err != nil {
		return s.interrupted(err)
	}
	if !s.o.isRaw(rep, nil) {
		return ErrChanged(s.o.name)
	}
	s.o.Say("downloading %s again from its start", s.o.name)
	for left := s.at.Offset; left > 0; {
		n, err := io.CopyN(s.sum, rep.Reader, min(left, 1<<20))
		if err != nil {
			return s.interrupted(err)
		}
		left -= n
		s.o.busy(n)
	}
	state, err := s.sum.(encoding.BinaryMarshaler).MarshalBinary()
	if err == nil && s.at.Offset > 0 && !bytes.Equal(state, s.at.Hash) {
		return ErrChanged(s.o.name)
	}
	return err
}

// ErrChanged returns the error for a file that is no longer the one with which an import began.
func ErrChanged(url string) error {
	return status.Errorf(status.Conflict, "the file at %s has changed during the import, so nothing was imported: run the command again", ShownPath(url))
}

// interrupted does not wrap err, which may be io.EOF.
func (s *Stream) interrupted(err error) error {
	return status.Errorf(status.Unavailable, "the download of %s was interrupted: %v", s.o.name, err)
}

// Fill reads the next len(p) bytes, which must not exceed the image. With the last ones it verifies
// the checksum, so a position at the end is that of a verified image. An error closes the stream.
func (s *Stream) Fill(p []byte) (err error) {
	if s.body == nil {
		return errors.New("the download is not connected")
	}
	defer func() {
		if err != nil {
			s.Close()
		}
	}()
	if _, err := io.ReadFull(s.body.Reader, p); err != nil {
		return s.interrupted(err)
	}
	s.sum.Write(p)
	next := s.at
	if next.Offset += int64(len(p)); next.Offset == next.Size {
		if err := s.o.compare(s.sum.Sum(nil)); err != nil {
			return err
		}
	}
	if next.Hash, err = s.sum.(encoding.BinaryMarshaler).MarshalBinary(); err == nil {
		s.at = next
	}
	return err
}
