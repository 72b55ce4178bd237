// This file checks and maps images with qemu-img.

package image

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/cairnstore/cairn/chunk/copier"
	"github.com/cairnstore/cairn/internal/lazy"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// Exit statuses of `qemu-img check`.
const (
	checkLeaks  = 3  // leaked clusters only; the data is intact
	checkCannot = 63 // the format does not support checks
)

// mapData returns the pieces of an image's disk that have data, and counts them against the limit of
// expansion. It also rejects a truncated image, whose missing part QEMU would read as zeros.
func (o *opener) mapData(ctx context.Context, f *os.File, format string, diskBytes int64) (data []extent, _ error) {
	size, err := f.Seek(0, io.SeekEnd)
	if err != nil {
		return nil, err
	}
	checked := format == "qcow2" || format == "vmdk" || format == "qed" || format == "dmg" // `qemu-img check` detects truncation
	var end int64                                                                          // of data
	add := func(p mapEntry) error {
		if !checked && p.Offset > 0 && p.Offset+p.Length > size {
			return o.damaged(fmt.Errorf("it has %d bytes, but refers to data up to byte %d", size, p.Offset+p.Length))
		}
		if p.Zero {
			return nil
		}
		from, to := p.Start/copier.Piece*copier.Piece, (p.Start+p.Length+copier.Piece-1)/copier.Piece*copier.Piece
		if len(data) == 0 || from > end {
			data, end = append(data, extent{offset: from}), from
		}
		added := to - end
		data[len(data)-1].length, end = data[len(data)-1].length+added, to
		return o.expand(added)
	}
	if format == "vhdx" {
		err = o.mapVHDX(f, diskBytes, add)
		return data, err
	}
	err = o.qemuImg(ctx, f, func(parts *json.Decoder) error { // one at a time, because there can be millions
		_, err := parts.Token()
		for err == nil && parts.More() {
			var p mapEntry
			if err = parts.Decode(&p); err == nil {
				err = add(p)
			}
		}
		return err
	}, "map", "--output=json", "-f", format)
	return data, err
}

// mapEntry is part of the output of `qemu-img map`.
type mapEntry struct {
	Start, Length int64 // on the disk
	Offset        int64 // in the file, unless it is 0
	Zero          bool
}

// probe uses qemu-img, if it is installed, to confirm that an image is raw and that no other
// program is writing to it.
func (o *opener) probe(ctx context.Context, f *os.File) error {
	if _, err := exec.LookPath("qemu-img"); err != nil || f.Name() == os.Stdin.Name() {
		return nil
	}
	args := []string{"info", "--output=json"}
	if named, _ := o.named.outer(); named == Raw {
		args = append(args, "-f", Raw)
	}
	var info struct{ Format string }
	if err := o.qemuImg(ctx, f, func(out *json.Decoder) error { return out.Decode(&info) }, args...); err != nil {
		return err
	}
	if info.Format != Raw {
		return status.Errorf(status.Unsupported, "%[1]s is a %[2]s image: convert it with `qemu-img convert -f %[2]s -O raw %[1]s plain.raw` and "+
			"import plain.raw, or use --format raw to import its bytes unchanged", ids.ShellWord(o.name), info.Format)
	}
	return nil
}

// qemuProcess is a program of QEMU in a sandbox, in which it can read only one image and write nothing.
type qemuProcess struct {
	*exec.Cmd
	name, command string // such as "qemu-img" and "check"
	readable      []string
	limits        processLimits
	stderr        firstBytes
	ended         sync.Once
}

// qemu prepares a program whose last argument is the image f.
func (o *opener) qemu(ctx context.Context, f *os.File, name string, args ...string) (*qemuProcess, error) {
	size, err := f.Seek(0, io.SeekEnd)
	if err != nil {
		return nil, err
	}
	// A temporary file has no name, and another file's name may have come to mean something else.
	cmd := exec.CommandContext(ctx, name, append(args, descriptorPath(0))...)
	if errors.Is(cmd.Err, exec.ErrNotFound) {
		return nil, status.Errorf(status.Unsupported, "%s is not raw, and needs %s: install qemu-utils, or convert it elsewhere", ids.ShellWord(o.name), name)
	}
	q := &qemuProcess{Cmd: cmd, name: name, command: args[0], readable: []string{filepath.Dir(cmd.Path), descriptorPath(f.Fd())}, limits: qemuLimits(size)}
	cmd.Stdin, cmd.Stderr = f, &q.stderr
	return q, nil
}

func (q *qemuProcess) start() error {
	if err := startConfined(q.Cmd, q.readable, q.limits); err != nil {
		return fmt.Errorf("cannot start %s: %w", q.name, err)
	}
	return nil
}

// end waits for the process to end, and kills it if that takes longer than wait. Only the first call counts.
func (q *qemuProcess) end(wait time.Duration) {
	q.ended.Do(func() {
		defer time.AfterFunc(wait, func() { _ = q.Process.Kill() }).Stop() // it may have ended just now
		_ = q.Wait()                                                       // ProcessState has the outcome
	})
}

// qemuImg runs qemu-img on an image. parse, unless it is nil, reads its output, and may end it with a *status.Error.
func (o *opener) qemuImg(ctx context.Context, f *os.File, parse func(*json.Decoder) error, args ...string) error {
	q, err := o.qemu(ctx, f, "qemu-img", args...)
	if err != nil {
		return err
	}
	stdout, err := q.StdoutPipe()
	if err == nil {
		err = q.start()
	}
	if err != nil {
		return errors.Join(err, ctx.Err())
	}
	var invalid error
	if parse != nil {
		invalid = parse(json.NewDecoder(stdout))
	}
	if _, refused := errors.AsType[*status.Error](invalid); refused {
		q.end(0)
		return invalid
	}
	_, err = io.Copy(io.Discard, stdout)
	switch err = errors.Join(q.Wait(), err); {
	case ctx.Err() != nil:
		return ctx.Err()
	case err != nil:
		return o.qemuError(q)
	case invalid != nil:
		return fmt.Errorf("qemu-img %s returned invalid JSON: %w", args[0], invalid)
	}
	return nil
}

// qemuError explains why a process has failed.
func (o *opener) qemuError(q *qemuProcess) error {
	said, _, _ := strings.Cut(strings.TrimSpace(string(q.stderr)), "\n")
	said = errorPrefix().ReplaceAllString(said, "")
	name := ids.ShellWord(o.name)
	switch exit := q.ProcessState.ExitCode(); { // -1 after a signal
	case exit < 0, strings.Contains(said, "Cannot allocate memory"):
		return status.Errorf(status.Unsupported, "%s has crashed on %s, or exceeded its limit of %s of memory or %d s of CPU time: if you trust the "+
			"image, convert it with `qemu-img convert -O raw` and import the result", q.name, name, ids.FormatSize(q.limits.memoryBytes), q.limits.cpuSeconds)
	case strings.Contains(said, "Failed to get"): // a lock
		return status.Errorf(status.Held, "%s is in use by another program, possibly a running VM: stop that program first, or import a copy made while it was stopped", name)
	case exit == 0 && said != "": // qemu-nbd hangs up if it cannot read a cluster
		return o.damaged(errors.New(said))
	case q.command == "check" && (exit == checkLeaks || exit == checkCannot):
		return nil
	case q.command == "check":
		return fmt.Errorf("%w; run `qemu-img check %s` for details", o.damaged(errors.New(said)), name)
	}
	return status.Errorf(status.Unsupported, "%s cannot read %s (%s): export it from its source as a standalone qcow2 or raw image, and import that", q.name, name, said)
}

// firstBytes is a writer that keeps the first 4 KiB. `qemu-img check` prints a line for each damaged cluster.
type firstBytes []byte

func (b *firstBytes) Write(p []byte) (int, error) {
	*b = append(*b, p[:min(len(p), 4096-len(*b))]...)
	return len(p), nil
}

// descriptorPath returns the path under which a process finds one of its own open files.
func descriptorPath(fd uintptr) string { return fmt.Sprintf("/proc/self/fd/%d", fd) }

// errorPrefix matches the boilerplate at the start of QEMU's errors.
var errorPrefix = lazy.Regexp(`^qemu-(img|nbd): ((Could not open|Failed to blk_new_open) '[^']*': |Disconnect client, due to: |Failed to send reply: )*`)
