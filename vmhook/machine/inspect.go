// This file reads a machine's logs and queries QEMU for diagnostics.

package machine

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/status"
)

// Log selects one of a machine's logs.
type Log struct {
	QEMU     bool // QEMU's messages rather than the guest's console
	Previous bool // the previous run's log, or the older part of a long log
}

func (l Log) file(dir, name string) string {
	f := filesOf(dir, name)
	file := f.consoleLog
	if l.QEMU {
		file = f.log
	}
	if l.Previous {
		file += ".old"
	}
	return file
}

const (
	followEvery = 200 * time.Millisecond
	logPart     = 256 << 10 // bytes passed to take at a time
)

// ReadLog passes a log to take in pieces, the first of which may be empty, together with the time
// of the last write. With follow it continues with new output, including that of later runs, until
// ctx ends. It returns status.NotFound if no machine of that name has run on this host.
func ReadLog(ctx context.Context, dir, name string, l Log, follow bool, take func(written time.Time, text []byte) error) error {
	if !goodName().MatchString(name) {
		return status.Errorf(status.Invalid, "%q is not a valid VM name", name)
	}
	path := l.file(dir, name)
	file, err := os.Open(path)
	if errors.Is(err, os.ErrNotExist) {
		return status.Errorf(status.NotFound, "VM %s has no such log on this host", name)
	}
	if err != nil {
		return status.Errorf(status.IO, "log of VM %s: %w", name, err)
	}
	defer func() { _ = file.Close() }() // it was only read
	buf := make([]byte, logPart)
	for at, first := int64(0), true; ; first = false {
		st, err := file.Stat()
		if err != nil {
			return status.Errorf(status.IO, "log of VM %s: %w", name, err)
		}
		if st.Size() < at {
			at = 0 // the log was truncated
		}
		n, err := file.ReadAt(buf, at)
		if err != nil && !errors.Is(err, io.EOF) {
			return status.Errorf(status.IO, "log of VM %s: %w", name, err)
		}
		at += int64(n)
		if n > 0 || first {
			if err := take(st.ModTime(), buf[:n]); err != nil {
				return err
			}
			continue
		}
		if !follow {
			return nil
		}
		if linux.Sleep(ctx, followEvery) != nil {
			return nil
		}
		if next := reopened(path, st); next != nil { // the next run has a new file
			_ = file.Close()
			file, at = next, 0
		}
	}
}

// reopened opens the file that has replaced a log, or returns nil if it has not been replaced.
func reopened(path string, was os.FileInfo) *os.File {
	st, err := os.Stat(path)
	if err != nil || os.SameFile(st, was) {
		return nil
	}
	next, err := os.Open(path)
	if err != nil {
		return nil
	}
	return next
}

// inspectQueries lists the QMP commands that Inspect runs.
var inspectQueries = []string{
	"query-version", "query-status", "query-kvm", "query-cpus-fast", "query-memory-size-summary", "query-block", "query-blockstats",
	"query-chardev", "query-pci", "query-migrate", "query-vnc", "query-iothreads",
}

// Inspect returns QEMU's command line and its JSON replies by QMP command. Commands that this QEMU
// does not support are omitted.
func (m *Machine) Inspect(ctx context.Context) (command []string, says map[string]string, err error) {
	line, err := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", m.proc.pid))
	if err != nil {
		return nil, nil, status.Errorf(status.Unavailable, "command line of VM %s: %w", m.spec.Name, err)
	}
	for word := range bytes.SplitSeq(bytes.TrimSuffix(line, []byte{0}), []byte{0}) {
		command = append(command, string(word))
	}
	says = map[string]string{}
	for _, q := range inspectQueries {
		var answer json.RawMessage
		short, cancel := context.WithTimeout(ctx, queryTimeout)
		err := m.do(short, q, nil, &answer)
		cancel()
		switch {
		case err == nil:
			says[q] = string(answer)
		case !errors.Is(err, status.Unsupported) && !errors.Is(err, status.Invalid):
			return command, says, err
		}
	}
	return command, says, nil
}

// Console returns the Unix socket of the guest's serial console.
func (m *Machine) Console() string { return m.files.console }

// landedMax limits how much of its console log a migrating machine takes along, because its guest
// is paused meanwhile.
const landedMax = 128 << 10

// Said returns the end of the console log.
func (m *Machine) Said() []byte {
	text, err := readTail(m.files.consoleLog, landedMax)
	if err != nil {
		return nil // migrate without it
	}
	return text
}

// SaidBefore writes the console output from the source host of a migration into the local log. The
// guest must not have run on this host yet.
func (m *Machine) SaidBefore(text []byte) error {
	if !m.Arriving() || len(text) == 0 {
		return nil
	}
	log, err := os.OpenFile(m.files.consoleLog, os.O_WRONLY|os.O_TRUNC, 0)
	if err == nil {
		_, err = log.Write(text)
		err = errors.Join(err, log.Close())
	}
	if err != nil {
		return status.Errorf(status.IO, "log of VM %s: %w", m.spec.Name, err)
	}
	return nil
}
