// This file unlocks encrypted volumes.

package rescue

import (
	"context"
	"fmt"
	"slices"

	"github.com/cairnstore/cairn/chunk/cipher"
	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/chunk/vault"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// Keys are the encryption keys to try, whatever their names.
type Keys []vault.Key

// header reads the encryption header of a level, and unwraps its keys.
type header struct {
	ctx   context.Context
	level *level
	keys  Keys
}

// unlock sets l.ring. Without a header, that accepts only unencrypted blocks.
func (l *level) unlock(ctx context.Context, keys Keys) (err error) {
	h := header{ctx, l, keys}
	o := cipher.Opener{Access: h, Vault: h, Bytes: l.Volume.ChunkBytes, Plain: true}
	if l.ring, err = o.Origin(l.id(), 0); err != nil {
		return fmt.Errorf("cannot decrypt volume %s: %w", l.Volume.Name, err)
	}
	return nil
}

// Encrypted reports whether the volume or one of its parents is encrypted.
func (im *Image) Encrypted() bool {
	return slices.ContainsFunc(im.levels, func(l *level) bool { return l.keyed })
}

// ReadHeader implements cipher.Access.
func (h header) ReadHeader(_ int, off uint64, b []byte) error {
	buf, states := disk.Aligned(len(b)), make([]blockState, len(b)/ids.BlockSize)
	if c := h.level.chunks[uint32(ids.HeaderChunk)]; c != nil {
		if err := h.level.read(c, ids.Block(off/ids.BlockSize), buf, states); err != nil {
			return err
		}
	}
	if copy(b, buf); slices.Contains(states, damaged) {
		return status.Errorf(status.Corrupt, "its encryption header is damaged: add a store with another replica")
	}
	return nil
}

// Unwrap implements cipher.Vault.
func (h header) Unwrap(name string, wrapped []byte) ([]byte, error) {
	refused := error(status.Errorf(status.Permission, "it needs the encryption key %q: give that key's file with --key", name))
	for _, k := range h.keys {
		k.Name = name
		secret, err := vault.New([]vault.Key{k}).Unwrap(h.ctx, name, wrapped)
		if err == nil {
			h.level.keyed = true
			return secret, nil
		}
		if refused = err; k.File != "" {
			refused = status.Errorf(status.Permission, "none of the given keys is its encryption key %q: add that key's file, or a former one, with --key", name)
		}
	}
	return nil, refused
}

var errReadOnly = status.Errorf(status.Permission, "a rescue changes no encryption header")

// WriteHeader implements cipher.Access.
func (header) WriteHeader(uint64, []byte) error { return errReadOnly }

// Wrap implements cipher.Vault.
func (header) Wrap(string, []byte) ([]byte, error) { return nil, errReadOnly }
