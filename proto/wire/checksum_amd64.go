//go:build !purego

package wire

import (
	"golang.org/x/sys/cpu"

	"github.com/cairnstore/cairn/proto/ids"
)

var canFuse = cpu.X86.HasSSE42 && cpu.X86.HasAVX && cpu.X86.HasPCLMULQDQ

// blockSum returns the CRC-32C of data followed by id.
func blockSum(data []byte, id *identity) uint32 {
	if !canFuse || len(data) != ids.BlockSize {
		return portableBlockSum(data, id)
	}
	next := data
	if cap(data) >= 2*ids.BlockSize { // callers go through their buffers in order
		next = data[ids.BlockSize:cap(data)]
	}
	return fusedBlockSum((*[4096]byte)(data), id, &next[0])
}

// fusedBlockSum is blockSum for a whole block. It also prefetches a block from next on.
//
//go:noescape
func fusedBlockSum(data *[4096]byte, id *identity, next *byte) uint32
