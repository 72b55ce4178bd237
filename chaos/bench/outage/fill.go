// This file fills the volume whose rebuild is measured.

package outage

import (
	"context"
	"encoding/binary"
	"errors"
	"math/rand/v2"

	"github.com/cairnstore/cairn/chaos/check"
)

const (
	filledBytes = 1 << 30
	pieceBytes  = 1 << 20
)

// fillUp writes filledBytes of random data after the load's area.
func fillUp(ctx context.Context, uri string, seed uint64) (err error) {
	dev, err := check.NBD(uri, nil)(ctx)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, dev.Close()) }()
	rng := rand.New(rand.NewPCG(seed, 0))
	p := make([]byte, pieceBytes)
	for at := int64(0); at < filledBytes; at += pieceBytes {
		for i := 0; i < len(p); i += 8 {
			binary.LittleEndian.PutUint64(p[i:], rng.Uint64())
		}
		if _, err := dev.WriteAt(p, volumeBytes/2+at); err != nil {
			return err
		}
	}
	return dev.Flush()
}
