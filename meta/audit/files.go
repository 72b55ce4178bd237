// This file finds the files of a log and verifies their hash chain.

package audit

import (
	"bufio"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// file is one file of a chain.
type file struct {
	path   string
	number int // 0 for the newest
	info   os.FileInfo
}

func numbered(path string, n int) string { return path + "." + strconv.Itoa(n) }

// splitNumber splits the name of a chain's file into the name of the newest file and a number.
func splitNumber(name string) (newest string, number int) {
	ext := filepath.Ext(name)
	newest = strings.TrimSuffix(name, ext)
	if n, err := strconv.Atoi(strings.TrimPrefix(ext, ".")); err == nil && n > 0 && numbered(newest, n) == name {
		return newest, n
	}
	return name, 0
}

// listFiles returns the files of the chain whose newest file is path, oldest first.
func listFiles(path string) (files []file, err error) {
	dir, base := filepath.Split(path)
	entries, err := os.ReadDir(cmp.Or(dir, "."))
	if err != nil {
		return nil, err
	}
	for _, e := range entries {
		if newest, n := splitNumber(e.Name()); newest == base {
			info, err := os.Stat(dir + e.Name())
			if err != nil {
				return nil, err
			}
			files = append(files, file{dir + e.Name(), n, info})
		}
	}
	slices.SortFunc(files, func(a, b file) int { return b.number - a.number })
	return files, nil
}

// HasCheckpoints reports whether the cluster records checkpoints for the log that a file belongs to.
func HasCheckpoints(name string) bool {
	newest, _ := splitNumber(filepath.Base(name))
	return newest != GuardFile && !strings.HasSuffix(newest, refusedFile) && !strings.HasSuffix(newest, excessFile)
}

// Files are the open files of one log, oldest first.
type Files []*os.File

// openTries limits the attempts to open the files of a log that is being rotated.
const openTries = 20

// OpenFiles opens all kept files of the log that the named file belongs to.
func OpenFiles(name string) (Files, error) {
	if _, err := os.Stat(name); err != nil {
		return nil, err
	}
	newest, _ := splitNumber(name)
	for try := 1; ; try++ {
		files, err := openFiles(newest)
		if !errors.Is(err, os.ErrNotExist) || try == openTries {
			return files, err
		}
	}
}

// openFiles fails with os.ErrNotExist if the chain was rotated meanwhile.
func openFiles(newest string) (open Files, err error) {
	files, err := listFiles(newest)
	if err != nil {
		return nil, err
	}
	for _, f := range files {
		in, err := os.Open(f.path)
		if err != nil {
			return nil, errors.Join(err, open.Close())
		}
		open = append(open, in)
	}
	again, err := listFiles(newest)
	if err == nil && !slices.EqualFunc(files, again, func(a, b file) bool { return a.number == b.number && os.SameFile(a.info, b.info) }) {
		err = fmt.Errorf("%s is being rotated: %w", newest, os.ErrNotExist)
	}
	if err != nil {
		return nil, errors.Join(err, open.Close())
	}
	return open, nil
}

// Close closes the files.
func (fs Files) Close() (err error) {
	for _, f := range fs {
		err = errors.Join(err, f.Close())
	}
	return err
}

// Check verifies the hash chain within and across the files. It returns the number of lines and the
// predecessor hash of the first line.
func (fs Files) Check() (lines int, before string, err error) {
	last, previous := "", ""
	for _, f := range fs {
		n, first, end, err := check(f)
		switch {
		case err != nil:
			return 0, "", fmt.Errorf("%s: %w", f.Name(), err)
		case n == 0:
			continue
		case lines == 0:
			before = first
		case first != last:
			return 0, "", status.Errorf(status.Corrupt, "%s does not continue %s: lines between them were removed or modified, or an earlier "+
				"release has rotated the log; to check the newer files alone, move the older ones to another directory", f.Name(), previous)
		}
		lines, last, previous = lines+n, end, f.Name()
	}
	return lines, before, nil
}

var errLongLine = status.Errorf(status.Corrupt, "cairn writes no line of more than %s: check that it is the right file", ids.FormatSize(tailBytes))

// check verifies one file's hash chain. It returns the number of lines, the predecessor hash of
// the first line and the hash of the last. If a line was changed, added or removed, the error gives its number.
func check(r io.Reader) (lines int, before, last string, err error) {
	in := bufio.NewReaderSize(r, tailBytes)
	for {
		b, err := in.ReadSlice('\n')
		switch {
		case err == bufio.ErrBufferFull:
			return lines, before, "", fmt.Errorf("line %d: %w", lines+1, errLongLine)
		case err == io.EOF && len(b) == 0:
			return lines, before, last, nil
		case err == io.EOF:
			return lines, before, "", status.Errorf(status.Corrupt, "line %d is truncated", lines+1)
		case err != nil:
			return lines, before, "", err
		}
		b = b[:len(b)-1]
		var e Entry
		if err := json.Unmarshal(b, &e); err != nil {
			return lines, before, "", status.Errorf(status.Corrupt, "line %d was not written by cairn: %w", lines+1, err)
		}
		if lines == 0 {
			before = e.Before
		} else if e.Before != last {
			return lines, before, "", status.Errorf(status.Corrupt, "line %d does not follow the previous line: that line was modified, or lines are missing in between", lines+1)
		}
		last = hash(b)
		lines++
	}
}

// firstLine is begin for the first line of a file.
func firstLine(path string) (at time.Time, before string) {
	f, err := os.Open(path)
	if err != nil {
		return at, ""
	}
	defer f.Close() // nothing was written
	return firstLineOf(f)
}

func firstLineOf(f *os.File) (at time.Time, before string) {
	line, _ := bufio.NewReader(io.NewSectionReader(f, 0, tailBytes)).ReadBytes('\n')
	return begin(line)
}

// begin returns a line's time and predecessor hash, or zero values if it is not a valid entry.
func begin(line []byte) (at time.Time, before string) {
	var e Entry
	if json.Unmarshal(line, &e) == nil {
		at, _ = time.Parse(time.RFC3339Nano, e.Time)
	}
	return at, e.Before
}
