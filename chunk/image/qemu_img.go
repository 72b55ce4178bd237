// This file checks and converts images with qemu-img.

package image

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"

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
	raw, err := o.temp()
	if err != nil {
		return nil, err
	}
	o.Say("converting %s from %s", o.name, format)
	converting, converted := context.WithCancel(ctx)
	defer converted()
	go o.reportGrowth(converting, raw)
	if _, err := o.qemuImg(ctx, f, "convert", "-f", format, "-O", "raw", f.Name(), raw.Name()); err != nil {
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
			seen = now
		}
	}
}

// checkIntact rejects a damaged image. qemu-img would silently convert the missing part of a
// truncated image to zeros.
func (o *opener) checkIntact(ctx context.Context, f *os.File, format string) error {
	if _, err := o.qemuImg(ctx, f, "check", "-q", "-f", format, f.Name()); err != nil {
		return err
	}
	if format == "qcow2" || format == "vmdk" || format == "qed" || format == "dmg" { // the check detects truncation
		return nil
	}
	st, err := f.Stat()
	if err != nil || !st.Mode().IsRegular() {
		return err
	}
	out, err := o.qemuImg(ctx, f, "map", "--output=json", "-f", format, f.Name())
	if err != nil {
		return err
	}
	var parts []struct{ Offset, Length int64 }
	if err := json.Unmarshal(out, &parts); err != nil {
		return fmt.Errorf("qemu-img map returned invalid JSON: %w", err)
	}
	for _, p := range parts {
		if p.Offset > 0 && p.Offset+p.Length > st.Size() {
			return o.damaged(fmt.Errorf("it has %d bytes, but refers to data up to byte %d", st.Size(), p.Offset+p.Length))
		}
	}
	return nil
}

// probe uses qemu-img, if it is installed, to confirm that an image is raw and that no other
// program is writing to it.
func (o *opener) probe(ctx context.Context, f *os.File) error {
	if _, err := exec.LookPath("qemu-img"); err != nil || f.Name() == os.Stdin.Name() {
		return nil
	}
	args := []string{"info", "--output=json", f.Name()}
	if named, _ := o.named.outer(); named == Raw {
		args = append(args, "-f", Raw)
	}
	out, err := o.qemuImg(ctx, f, args...)
	if err != nil {
		return err
	}
	var info struct{ Format string }
	if err := json.Unmarshal(out, &info); err != nil {
		return fmt.Errorf("qemu-img info returned invalid JSON: %w", err)
	}
	if info.Format != Raw {
		return status.Errorf(status.Unsupported, "%[1]s is a %[2]s image: convert it with `qemu-img convert -f %[2]s -O raw %[1]s plain.raw` and "+
			"import plain.raw, or use --format raw to import its bytes unchanged", ids.ShellWord(o.name), info.Format)
	}
	return nil
}

// qemuImg runs qemu-img in a sandbox in which it can read only the image and write only temporary
// files.
func (o *opener) qemuImg(ctx context.Context, f *os.File, args ...string) ([]byte, error) {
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
				return nil, err
			}
			args[i], read = abs, append(read, abs)
		}
	}
	cmd := exec.CommandContext(ctx, "qemu-img", args...)
	cmd.ExtraFiles = inherited
	var stdout, stderr bytes.Buffer
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	err := startConfined(cmd, read, write)
	if err == nil {
		err = cmd.Wait()
	}
	if errors.Is(err, exec.ErrNotFound) {
		return nil, status.Errorf(status.Unsupported, "%s is not raw, and needs qemu-img: install qemu-utils, or convert it elsewhere", ids.ShellWord(o.name))
	}
	if err == nil || ctx.Err() != nil {
		return stdout.Bytes(), errors.Join(err, ctx.Err())
	}
	said, _, _ := strings.Cut(strings.TrimSpace(stderr.String()), "\n")
	said = errorPrefix.ReplaceAllString(said, "")
	name := ids.ShellWord(o.name)
	var exit *exec.ExitError
	switch {
	case strings.Contains(said, "No space left"):
		return nil, noSpaceError(o.name, o.dir)
	case strings.Contains(said, "Failed to get"): // a lock
		return nil, status.Errorf(status.Held, "%s is in use by another program, possibly a running VM: stop that program first, or import a copy made while it was stopped", name)
	case args[0] == "check" && errors.As(err, &exit):
		if c := exit.ExitCode(); c == checkLeaks || c == checkCannot {
			return nil, nil
		}
		return nil, fmt.Errorf("%w; run `qemu-img check %s` for details", o.damaged(errors.New(said)), name)
	}
	return nil, status.Errorf(status.Unsupported, "qemu-img cannot read %s (%s): export it from its source as a standalone qcow2 or raw image, and import that", name, said)
}

// descriptorPath returns the path under which a process finds one of its own open files.
func descriptorPath(fd uintptr) string { return fmt.Sprintf("/proc/self/fd/%d", fd) }

// errorPrefix matches the boilerplate at the start of qemu-img's errors.
var errorPrefix = regexp.MustCompile(`^qemu-img: (Could not open '[^']*': )*`)
