// This file changes the contents of a store's file behind its back.

package sick

import (
	"encoding/binary"
	"errors"
	"math/rand/v2"
	"os"

	"golang.org/x/sys/unix"
)

const (
	blockBytes = 4096
	pieceBytes = 1 << 20
	edgeBytes  = 1 << 20 // `cairn store add --erase` clears this much at each end of a disk
)

// WriteOldData fills all of a file that was never written with noise, as if it were a disk that had been
// used before and then erased. The file is a store whose host is stopped, or the empty image of a loop
// device. It then takes up its whole size.
func WriteOldData(path string) error {
	noise := make([]byte, pieceBytes)
	_, _ = rand.NewChaCha8([32]byte{}).Read(noise) // it never fails
	return eachPiece(path, unix.SEEK_HOLE, func(f *os.File, from, to, size int64) error {
		from, to = max(from, edgeBytes), min(to, size-edgeBytes)
		if from >= to {
			return nil
		}
		for at := int64(0); at < to-from; at += blockBytes { // no two blocks are equal
			binary.LittleEndian.PutUint64(noise[at+blockBytes-8:], uint64(from+at))
		}
		_, err := f.WriteAt(noise[:to-from], from)
		return err
	})
}

// Corrupt flips one bit in each 4 KiB block of a file that chosen accepts, and returns their number. The
// store's host may be running, if it no longer writes those blocks.
func Corrupt(path string, chosen func(block []byte) bool) (blocks int, err error) {
	buffer := make([]byte, pieceBytes)
	err = eachPiece(path, unix.SEEK_DATA, func(f *os.File, from, to, _ int64) error {
		if _, err := f.ReadAt(buffer[:to-from], from); err != nil {
			return err
		}
		for at := int64(0); at+blockBytes <= to-from; at += blockBytes {
			if b := buffer[at : at+blockBytes]; chosen(b) {
				b[blockBytes/2] ^= 1
				if _, err := f.WriteAt(b, from+at); err != nil {
					return err
				}
				blocks++
			}
		}
		return nil
	})
	return blocks, err
}

// eachPiece calls do for the holes (SEEK_HOLE) or the data (SEEK_DATA) of a file, at most pieceBytes at a
// time, and then syncs the file.
func eachPiece(path string, kind int, do func(f *os.File, from, to, size int64) error) (err error) {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	info, err := f.Stat()
	if err != nil {
		return err
	}
	next := func(at int64, kind int) (int64, error) {
		if at, err := f.Seek(at, kind); !errors.Is(err, unix.ENXIO) {
			return at, err
		}
		return info.Size(), nil
	}
	for from, end := int64(0), int64(0); end < info.Size(); {
		if from, err = next(end, kind); err != nil {
			return err
		}
		if end, err = next(from, unix.SEEK_HOLE+unix.SEEK_DATA-kind); err != nil {
			return err
		}
		for ; from < end; from += pieceBytes {
			if err := do(f, from, min(from+pieceBytes, end), info.Size()); err != nil {
				return err
			}
		}
	}
	return f.Sync()
}
