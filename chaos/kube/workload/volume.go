package workload

import (
	"errors"
	"io"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// volume is a file or a block device. All I/O is direct, so that the page cache hides no loss.
type volume struct {
	file   *os.File
	name   string // of the writer
	buffer []byte // one aligned block
}

func open(path, name string, mode int) (*volume, error) {
	f, err := os.OpenFile(path, mode|unix.O_DIRECT, 0o644)
	if errors.Is(err, os.ErrNotExist) && mode == os.O_RDONLY {
		return nil, errors.Join(ErrData, err)
	} else if err != nil {
		return nil, err
	}
	buffer, err := unix.Mmap(-1, 0, blockSize, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE)
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return &volume{f, name, buffer}, nil
}

func (v *volume) close() error { return errors.Join(unix.Munmap(v.buffer), v.file.Close()) }

// persist flushes what an earlier writer left, and a new file's directory entry.
func (v *volume) persist() error {
	dir, err := os.Open(filepath.Dir(v.file.Name()))
	if err != nil {
		return err
	}
	return errors.Join(v.file.Sync(), dir.Sync(), dir.Close())
}

// read returns the generation that a block holds.
func (v *volume) read(block int) (uint64, error) {
	n, err := v.file.ReadAt(v.buffer, int64(block)*stride)
	if err != nil && err != io.EOF {
		return 0, err
	}
	clear(v.buffer[n:])
	return decode(v.buffer, v.name, block)
}

// verify reads every block, and returns the newest complete generation.
func (v *volume) verify(flushed uint64) (uint64, error) {
	found := make([]uint64, ringBlocks)
	for block := range found {
		var err error
		if found[block], err = v.read(block); err != nil {
			return 0, err
		}
	}
	return complete(found, flushed)
}

// write writes and flushes a generation. It first checks each block, because overwriting would hide a
// loss. An earlier writer may have written a part of the generation.
func (v *volume) write(generation uint64) error {
	for i := range perGeneration {
		block := firstBlock(generation) + i
		got, err := v.read(block)
		if err != nil {
			return err
		}
		if want := lastWrite(block, generation-1); got != want && got != generation {
			return wrongGeneration(block, got, want)
		}
		encode(v.buffer, v.name, block, generation)
		if _, err := v.file.WriteAt(v.buffer, int64(block)*stride); err != nil {
			return err
		}
	}
	return v.file.Sync()
}

// size returns the size of the device, or of the file's file system.
func (v *volume) size() (int64, error) {
	info, err := v.file.Stat()
	if err != nil {
		return 0, err
	}
	if info.Mode()&os.ModeDevice != 0 {
		return v.file.Seek(0, io.SeekEnd)
	}
	var fs unix.Statfs_t
	err = unix.Fstatfs(int(v.file.Fd()), &fs)
	return int64(fs.Blocks) * fs.Bsize, os.NewSyscallError("fstatfs", err)
}
