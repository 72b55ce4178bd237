// This file imports a base image that a client sends to a server.

package volumeops

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"syscall"

	"github.com/cairnstore/cairn/chunk/image"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// UploadImage describes a file that arrives as a stream.
type UploadImage struct {
	Name, File string // of the image, and of the file
	Format     string // as in image.Source
	Content    io.Reader
	SizeBytes  int64 // of the file
	SHA256     []byte
	Replicas   uint32
	// MayConvert permits formats other than raw, which take temporary space and qemu-img on this machine.
	MayConvert bool
}

// Upload creates a base image from a stream. A raw image is written as it arrives. If the stream is
// short or has another checksum, no image is created. Upload does not read after it has returned.
func (s ImageService) Upload(ctx context.Context, r UploadImage) error {
	args := importArgs{Name: r.Name, Replicas: r.Replicas, Image: true, from: cmp.Or(r.File, "upload")}
	if s.IfNotExists() {
		args.Source = sourceRecord(args.from, fmt.Sprintf("%d bytes, uploaded", r.SizeBytes), r.SHA256)
		return Volumes(s.Session).ensureImported(ctx, args, args.from, func() error { return s.upload(ctx, r, args) })
	}
	if err := Volumes(s.Session).Unnamed(ctx, r.Name); err != nil {
		return err
	}
	return s.upload(ctx, r, args)
}

func (s ImageService) upload(ctx context.Context, r UploadImage, args importArgs) error {
	src := image.Source{Path: "-", InName: args.from, Format: r.Format, Say: s.Say, KeepFree: image.DaemonKeepsFree, Daemon: true}
	src.TrustEnd = true // an upload declares its length
	declared := src
	raw, content, err := declared.StartsRaw(r.Content, r.SizeBytes)
	if err != nil {
		return err
	}
	if raw {
		src.Format, args.SizeBytes = image.Raw, (uint64(r.SizeBytes)+ids.BlockSize-1)/ids.BlockSize*ids.BlockSize
	} else if !r.MayConvert {
		return status.Errorf(status.Permission, "only administrators may upload an image that must be unpacked or converted: upload a raw or ISO image, or use `cairn image import`")
	}
	run, err := admin.Tasks(s.Session).Here("the image is uploaded")
	if err != nil {
		return err
	}
	var pipe *os.File
	if src.In, pipe, err = os.Pipe(); err != nil {
		return err
	}
	ctx, abort := context.WithCancel(ctx)
	defer abort()
	imported := make(chan error, 1)
	go func() {
		err := importSteps(ctx, run, args, src)
		if status.Of(err) == status.Corrupt && !raw { // the fault is the client's
			err = status.Errorf(status.Invalid, "%s", err.Error())
		}
		imported <- err
		_ = src.In.Close() // ends the copy below; the import may have closed it already
	}()
	err = r.copyTo(pipe, content, declared, raw)
	switch {
	case err == nil:
		return errors.Join(pipe.Close(), <-imported)
	case errors.Is(err, syscall.EPIPE):
		return errors.Join(<-imported, pipe.Close())
	}
	// The pipe stays open meanwhile, because its end would complete the image. The abort also closes the
	// connection to the volume, which is no news.
	abort()
	if failed := <-imported; !errors.Is(failed, context.Canceled) && status.Of(failed) != status.Unavailable {
		err = errors.Join(err, failed)
	}
	return errors.Join(err, pipe.Close())
}

// copyTo copies the content, and verifies its size, its checksum and that a raw image is one to its end.
func (r UploadImage) copyTo(pipe io.Writer, content io.Reader, declared image.Source, raw bool) error {
	sum, tail := sha256.New(), &image.Tail{}
	n, err := io.CopyN(io.MultiWriter(pipe, sum, tail), content, r.SizeBytes)
	switch {
	case errors.Is(err, syscall.EPIPE):
		return err
	case err != nil:
		return status.Errorf(status.Invalid, "the upload ended after %d of %d bytes (%v): upload the file again", n, r.SizeBytes, err)
	case r.SHA256 != nil && !bytes.Equal(sum.Sum(nil), r.SHA256):
		return status.Errorf(status.Invalid, "the file has the SHA-256 checksum %x, not %x: get a new copy", sum.Sum(nil), r.SHA256)
	case raw:
		return declared.EndsRaw(tail, n)
	}
	return nil
}
