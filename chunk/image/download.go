// This file is the one way in which an image is downloaded. After a transient failure, it asks for the
// rest of the file if the server can confirm that it is the same version. Otherwise it reads the file
// from its start, and goes on only if that has the hash of what was read before. So its reader gets one
// version of the file, or an error.

package image

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"hash"
	"io"
	"net/http"
	"os"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/internal/retry"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// A download ends after this many failures in a row without a new byte.
const (
	failuresMax           = 8
	failuresUnansweredMax = 3 // if the server has never answered, which suggests a wrong address
	failuresStreamMax     = 2 // its task continues it later at no cost, and frees its slot meanwhile
)

var pauses = retry.Backoff{First: time.Second, Max: 30 * time.Second}

// download reads a file from a web server. It is not safe for concurrent use.
type download struct {
	o    *opener
	ctx  context.Context
	at   Position  // Hash is not kept up; Size is -1 if the server sends none
	sum  hash.Hash // of the bytes before at.Offset
	body *response // at at.Offset; nil if it is not connected

	stream   bool // it belongs to a Stream, so another version must be a raw image of the same size
	answered bool // the server has, at some time
	failures int  // since the last new byte

	announced int64 // the last size that the server has sent
}

// begin requests the image, and waits for its first bytes.
func (o *opener) begin(ctx context.Context) (*download, error) {
	o.Say("downloading %s", o.name)
	d := &download{o: o, ctx: ctx, sum: sha256.New()}
	if err := d.connect(); err != nil {
		return nil, err
	}
	var err error
	if required, _ := o.required.outer(); required != Raw && d.body.isWebPage() {
		err = o.refuse(webPage.format(), nil)
	} else if d.at.Size > sizeMax {
		err = o.errTooLarge()
	}
	if err != nil {
		d.close()
		return nil, err
	}
	return d, nil
}

// download copies an image from a web server to a temporary file.
func (o *opener) download(ctx context.Context) (_ *os.File, err error) {
	d := o.begun
	if d == nil {
		if d, err = o.begin(ctx); err != nil {
			return nil, err
		}
	}
	defer d.close()
	f, err := o.spool(ctx, d)
	if err == nil {
		o.sum, o.unmarked = d.sum.Sum(nil), d.body != nil && d.body.endsUnmarked()
	}
	return f, err
}

// Read implements io.Reader.
func (d *download) Read(p []byte) (int, error) {
	for d.at.Offset != d.at.Size {
		if err := d.connect(); err != nil {
			return 0, err
		}
		if d.at.Size >= 0 {
			p = p[:min(int64(len(p)), d.at.Size-d.at.Offset)]
		}
		n, err := d.body.Read(p)
		if n > 0 {
			d.sum.Write(p[:n])
			d.at.Offset, d.failures = d.at.Offset+int64(n), 0
		}
		switch {
		case n > 0, err == nil: // the next read repeats an error
			return n, nil
		case err == io.EOF && d.at.Size < 0 && (d.at.Offset >= d.announced || !d.body.endsUnmarked()):
			return 0, err
		case err == io.EOF: // of a range or a repetition that was sent without a length
			err = transient{error: io.ErrUnexpectedEOF}
		}
		if err := d.pause(err); err != nil {
			return 0, err
		}
	}
	return 0, io.EOF
}

func (d *download) close() {
	if d.body != nil {
		d.body.close()
		d.body = nil
	}
}

// connect makes requests until body is at the offset.
func (d *download) connect() error {
	for d.body == nil {
		if err := d.request(); err != nil {
			if err := d.pause(err); err != nil {
				return err
			}
		}
	}
	return nil
}

// pause disconnects after a failure. It returns nil when it is time for another request.
func (d *download) pause(err error) error {
	d.close()
	if d.ctx.Err() != nil {
		return d.ctx.Err()
	}
	failure, ok := errors.AsType[transient](err)
	if !ok {
		return err
	}
	switch d.failures++; {
	case !d.answered && d.failures >= failuresUnansweredMax:
		return status.Errorf(status.Unavailable, "cannot download %s (%v): check the URL and the network", d.o.name, err)
	case d.failures >= failuresMax, d.stream && d.failures >= failuresStreamMax:
		return interrupted{status.Errorf(status.Unavailable, "the download of %s has failed %d times in a row, after %s (%v): check the "+
			"server and the network, and retry", d.o.name, d.failures, ids.FormatSize(uint64(d.at.Offset)), err)}
	}
	pause := max(pauses.After(d.failures-1), failure.pause)
	d.o.Say("the download of %s has failed (%v); retrying in %s", d.o.name, err, pause.Round(time.Second))
	return linux.Sleep(d.ctx, pause)
}

// request makes one attempt to connect. After an error, the caller closes body.
func (d *download) request() (err error) {
	from := int64(0)
	if d.at.Version != "" && d.at.Size > 0 {
		from = d.at.Offset
	}
	if d.body, err = get(d.ctx, d.o.Path, from); err != nil {
		return err
	}
	d.answered = true
	if from > 0 && d.at.continuesWith(d.body) {
		d.o.Say("continuing the download of %s at byte %d", d.o.name, from)
		return nil
	}
	if code := d.body.StatusCode; code == http.StatusPartialContent || code == http.StatusRequestedRangeNotSatisfiable {
		d.close() // part of another version, or from another mirror
		if d.body, err = get(d.ctx, d.o.Path, 0); err != nil {
			return err
		}
	}
	if d.body.StatusCode != http.StatusOK {
		return d.body.failure(d.o.name)
	}
	return d.catchUp()
}

// catchUp reads a whole file up to the offset, and compares it with what was read before.
func (d *download) catchUp() error {
	if _, err := d.body.Peek(headBytes); err != nil && err != io.EOF {
		return err
	}
	if d.stream && (d.body.ContentLength != d.at.Size || !d.o.isRaw(d.body, nil)) {
		return ErrChanged(d.o.name)
	}
	if d.at.Offset > 0 {
		d.o.Say("downloading %s again from its start", d.o.name)
	}
	sum := sha256.New()
	for left := d.at.Offset; left > 0; {
		n, err := io.CopyN(sum, d.body.Reader, min(left, 1<<20))
		switch {
		case err == io.EOF && d.body.endsUnmarked():
			return transient{error: io.ErrUnexpectedEOF}
		case err == io.EOF:
			return ErrChanged(d.o.name)
		case err != nil:
			return err
		}
		left -= n
		d.o.busy(n)
	}
	if !bytes.Equal(sum.Sum(nil), d.sum.Sum(nil)) {
		return ErrChanged(d.o.name)
	}
	d.at.Size, d.at.Version = d.body.ContentLength, versionOf(d.body)
	if d.at.Size >= 0 {
		d.announced = d.at.Size
	}
	return nil
}

// ErrChanged returns the error for a file that is no longer the one with which an import began.
func ErrChanged(url string) error {
	return status.Errorf(status.Conflict, "the file at %s has changed during the import, so nothing was imported: run the command again", ShownPath(url))
}

type interrupted struct{ error }

func (e interrupted) Unwrap() error { return e.error }

// Interrupted reports whether a download has ended because a server that had answered kept failing.
// A later one may succeed.
func Interrupted(err error) bool {
	_, ok := errors.AsType[interrupted](err)
	return ok
}
