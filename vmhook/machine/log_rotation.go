// This file limits the size of a machine's logs and reads their last lines.

package machine

import (
	"errors"
	"io"
	"os"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/cairnstore/cairn/proto/status"
)

// logMaxBytes limits each log of a machine, since a guest can write to its console without end. A
// larger log is moved to FILE.old, so twice this much is kept on disk.
const logMaxBytes = 16 << 20

// trimLogs is called every few seconds by the monitor.
func (m *Machine) trimLogs() {
	for _, file := range []string{m.files.consoleLog, m.files.log} {
		if err := trimLog(file, logMaxBytes); err != nil {
			m.note(err.Error())
		}
	}
}

// trimLog copies an oversized log to FILE.old and truncates it. It cannot rename the log, because
// QEMU has it open; QEMU appends, so it continues at the start. Output written between the copy and
// the truncation is lost.
func trimLog(file string, maxBytes int64) error {
	st, err := os.Stat(file)
	if errors.Is(err, os.ErrNotExist) || err == nil && st.Size() <= maxBytes {
		return nil
	}
	if err != nil {
		return status.Errorf(status.IO, "VM log: %w", err)
	}
	if err := copyTail(file, file+".old", maxBytes); err != nil {
		return status.Errorf(status.IO, "VM log: %w", err)
	}
	if err := os.Truncate(file, 0); err != nil {
		return status.Errorf(status.IO, "VM log: %w", err)
	}
	return nil
}

// copyTail copies at most the last maxBytes of a file.
func copyTail(from, to string, maxBytes int64) (err error) {
	in, err := os.Open(from)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, in.Close()) }()
	if _, err := in.Seek(-maxBytes, io.SeekEnd); err != nil {
		return err
	}
	out, err := os.OpenFile(to, os.O_CREATE|os.O_WRONLY|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, out.Close()) }()
	_, err = io.Copy(out, io.LimitReader(in, maxBytes))
	return err
}

// LastLines returns the last output of a machine that has exited: up to n lines of its guest's
// console, then up to n lines of QEMU's log. Terminal control sequences are removed.
func LastLines(dir, name string, n int) []string {
	f := filesOf(dir, name)
	return printableEnds(n, f.consoleLog, f.log)
}

// LastMessages is LastLines without the guest's console, which must stay out of errors: they end up
// in logs, events and support bundles.
func LastMessages(dir, name string, n int) []string { return printableEnds(n, filesOf(dir, name).log) }

// printableEnds returns up to n lines from the end of each file.
func printableEnds(n int, files ...string) (out []string) {
	for _, file := range files {
		text, err := readTail(file, lastBytes)
		if err != nil {
			continue // the machine never ran here, or wrote nothing
		}
		var said strings.Builder
		_, _ = (&Text{To: &said}).Write(text) // writing to a Builder never fails
		lines := strings.Split(strings.TrimSpace(said.String()), "\n")
		for _, l := range lines[max(0, len(lines)-n):] {
			if l = strings.TrimSpace(strings.Map(printable, l)); l != "" {
				out = append(out, l)
			}
		}
	}
	return out
}

// lastBytes bounds what LastLines reads of each log.
const lastBytes = 8 << 10

func printable(r rune) rune {
	if r != utf8.RuneError && unicode.IsPrint(r) {
		return r
	}
	return -1
}

func readTail(file string, maxBytes int64) (text []byte, err error) {
	in, err := os.Open(file)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, in.Close()) }()
	st, err := in.Stat()
	if err != nil {
		return nil, err
	}
	return io.ReadAll(io.NewSectionReader(in, max(0, st.Size()-maxBytes), maxBytes))
}
