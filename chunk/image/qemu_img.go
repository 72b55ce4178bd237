// This file checks and converts images with qemu-img.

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
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/cairnstore/cairn/internal/lazy"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// Exit statuses of `qemu-img check`.
const (
	checkLeaks  = 3  // leaked clusters only; the data is intact
	checkCannot = 63 // the format does not support checks
)

// convert runs qemu-img to write an image's raw disk to a temporary file. Its built-in NBD client
// is not used, because it would write zeros for the image's holes.
func (o *opener) convert(ctx context.Context, f *os.File, format string) (*os.File, error) {
	if err := selfContained(f, format, o.name); err != nil {
		return nil, err
	}
	if err := o.checkIntact(ctx, f, format); err != nil {
		return nil, err
	}
	if info, err := o.info(ctx, f, "-f", format); err != nil {
		return nil, err
	} else if info.Size > sizeMax {
		return nil, o.errTooLarge()
	}
	raw, err := o.temp()
	if err != nil {
		return nil, err
	}
	o.Say("converting %s from %s", o.name, format)
	converting, converted := context.WithCancel(ctx)
	defer converted()
	go o.reportGrowth(converting, raw)
	if err := o.qemuImg(ctx, f, nil, "convert", "-f", format, "-O", "raw", f.Name(), raw.Name()); err != nil {
		return nil, errors.Join(err, raw.Close())
	}
	return raw, nil
}

// reportGrowth passes on to Busy how much another program writes to f, until ctx ends.
func (o *opener) reportGrowth(ctx context.Context, f *os.File) {
	for seen := int64(0); linux.Sleep(ctx, 200*time.Millisecond) == nil; {
		if st, err := f.Stat(); err == nil {
			now := max(seen, st.Sys().(*syscall.Stat_t).Blocks*512)
			o.stored(o.name, o.dir, now-seen)
			if err := o.expand(now - seen); err != nil {
				o.stop(err)
			}
			seen = now
		}
	}
}

// checkIntact rejects a damaged image. qemu-img would silently convert the missing part of a
// truncated image to zeros.
func (o *opener) checkIntact(ctx context.Context, f *os.File, format string) error {
	if err := o.qemuImg(ctx, f, nil, "check", "-q", "-f", format, f.Name()); err != nil {
		return err
	}
	if format == "qcow2" || format == "vmdk" || format == "qed" || format == "dmg" { // the check detects truncation
		return nil
	}
	st, err := f.Stat()
	if err != nil || !st.Mode().IsRegular() {
		return err
	}
	end := int64(0)
	err = o.qemuImg(ctx, f, func(parts *json.Decoder) error { // one at a time, because there can be millions
		_, err := parts.Token()
		for err == nil && parts.More() {
			var p struct{ Offset, Length int64 }
			if err = parts.Decode(&p); p.Offset > 0 {
				end = max(end, p.Offset+p.Length)
			}
		}
		return err
	}, "map", "--output=json", "-f", format, f.Name())
	if err == nil && end > st.Size() {
		return o.damaged(fmt.Errorf("it has %d bytes, but refers to data up to byte %d", st.Size(), end))
	}
	return err
}

// imageInfo is part of the output of `qemu-img info`.
type imageInfo struct {
	Format string `json:"format"`
	Size   uint64 `json:"virtual-size"`
}

func (o *opener) info(ctx context.Context, f *os.File, flags ...string) (info imageInfo, err error) {
	err = o.qemuImg(ctx, f, func(out *json.Decoder) error { return out.Decode(&info) }, append([]string{"info", "--output=json", f.Name()}, flags...)...)
	return info, err
}

// probe uses qemu-img, if it is installed, to confirm that an image is raw and that no other
// program is writing to it.
func (o *opener) probe(ctx context.Context, f *os.File) error {
	if _, err := exec.LookPath("qemu-img"); err != nil || f.Name() == os.Stdin.Name() {
		return nil
	}
	var flags []string
	if named, _ := o.named.outer(); named == Raw {
		flags = []string{"-f", Raw}
	}
	info, err := o.info(ctx, f, flags...)
	if err != nil {
		return err
	}
	if info.Format != Raw {
		return status.Errorf(status.Unsupported, "%[1]s is a %[2]s image: convert it with `qemu-img convert -f %[2]s -O raw %[1]s plain.raw` and "+
			"import plain.raw, or use --format raw to import its bytes unchanged", ids.ShellWord(o.name), info.Format)
	}
	return nil
}

// qemuImg runs qemu-img in a sandbox in which it can read only the image and write only temporary
// files. parse, unless it is nil, reads its output.
func (o *opener) qemuImg(ctx context.Context, f *os.File, parse func(*json.Decoder) error, args ...string) error {
	size, err := f.Seek(0, io.SeekEnd)
	if err != nil {
		return err
	}
	var inherited []*os.File
	var read, write []string
	for i, a := range args {
		if n := slices.IndexFunc(o.temps, func(t *os.File) bool { return t.Name() == a }); n >= 0 {
			// A temporary file is unlinked, so qemu-img reopens it through a descriptor.
			args[i] = descriptorPath(uintptr(3 + len(inherited)))
			inherited, write = append(inherited, o.temps[n]), append(write, descriptorPath(o.temps[n].Fd()))
		} else if a == f.Name() && f == o.In { // qemu-img has its own standard input
			args[i] = descriptorPath(uintptr(3 + len(inherited)))
			inherited, read = append(inherited, f), append(read, descriptorPath(f.Fd()))
		} else if a == f.Name() { // a relative name may contain a colon or start with a dash
			abs, err := filepath.Abs(a)
			if err != nil {
				return err
			}
			args[i], read = abs, append(read, abs)
		}
	}
	cmd := exec.CommandContext(ctx, "qemu-img", args...)
	if errors.Is(cmd.Err, exec.ErrNotFound) {
		return status.Errorf(status.Unsupported, "%s is not raw, and needs qemu-img: install qemu-utils, or convert it elsewhere", ids.ShellWord(o.name))
	}
	var stderr firstBytes
	cmd.ExtraFiles, cmd.Stderr = inherited, &stderr
	stdout, err := cmd.StdoutPipe()
	if err == nil {
		err = startConfined(cmd, read, write, qemuImgLimits(size))
	}
	if err != nil {
		return errors.Join(fmt.Errorf("cannot start qemu-img: %w", err), ctx.Err())
	}
	var invalid error
	if parse != nil {
		invalid = parse(json.NewDecoder(stdout))
	}
	_, err = io.Copy(io.Discard, stdout)
	switch err = errors.Join(cmd.Wait(), err); {
	case ctx.Err() != nil:
		return ctx.Err()
	case err != nil:
		return o.qemuImgError(args[0], cmd.ProcessState.ExitCode(), string(stderr), qemuImgLimits(size))
	case invalid != nil:
		return fmt.Errorf("qemu-img %s returned invalid JSON: %w", args[0], invalid)
	}
	return nil
}

// qemuImgError explains why a command of qemu-img has failed. Its exit status is -1 after a signal.
func (o *opener) qemuImgError(command string, exit int, stderr string, limits processLimits) error {
	said, _, _ := strings.Cut(strings.TrimSpace(stderr), "\n")
	said = errorPrefix().ReplaceAllString(said, "")
	name := ids.ShellWord(o.name)
	switch {
	case exit < 0, strings.Contains(said, "Cannot allocate memory"):
		return status.Errorf(status.Unsupported, "qemu-img has crashed on %s, or exceeded its limit of %s of memory or %d s of CPU time: if you trust the "+
			"image, convert it with `qemu-img convert -O raw` and import the result", name, ids.FormatSize(limits.memoryBytes), limits.cpuSeconds)
	case strings.Contains(said, "No space left"):
		return noSpaceError(o.name, o.dir)
	case strings.Contains(said, "File too large"):
		return o.errFileTooLarge()
	case strings.Contains(said, "Failed to get"): // a lock
		return status.Errorf(status.Held, "%s is in use by another program, possibly a running VM: stop that program first, or import a copy made while it was stopped", name)
	case command == "check" && (exit == checkLeaks || exit == checkCannot):
		return nil
	case command == "check":
		return fmt.Errorf("%w; run `qemu-img check %s` for details", o.damaged(errors.New(said)), ids.ShellWord(name))
	}
	return status.Errorf(status.Unsupported, "qemu-img cannot read %s (%s): export it from its source as a standalone qcow2 or raw image, and import that", name, said)
}

// firstBytes is a writer that keeps the first 4 KiB. `qemu-img check` prints a line for each damaged cluster.
type firstBytes []byte

func (b *firstBytes) Write(p []byte) (int, error) {
	*b = append(*b, p[:min(len(p), 4096-len(*b))]...)
	return len(p), nil
}

// descriptorPath returns the path under which a process finds one of its own open files.
func descriptorPath(fd uintptr) string { return fmt.Sprintf("/proc/self/fd/%d", fd) }

// errorPrefix matches the boilerplate at the start of qemu-img's errors.
var errorPrefix = lazy.Regexp(`^qemu-img: (Could not open '[^']*': )*`)
