package agent

import (
	"context"
	"errors"
	"strings"

	nbdclient "github.com/cairnstore/cairn/nbd/client"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/vmhook/machine"
)

// flashMark is what the memory of a UEFI that has been in use has at flashMarkAt.
// Source: EFI_FIRMWARE_VOLUME_HEADER of the UEFI platform initialization specification.
const (
	flashMark   = "_FVH"
	flashMarkAt = 40
)

// fillUEFI makes a new volume what UEFI remembers in a machine that has never run.
func fillUEFI(ctx context.Context, uri, kind string) (err error) {
	dev, err := nbdclient.Dial(ctx, uri, nil)
	if err != nil {
		return status.Errorf(status.Of(err), "what its UEFI remembers cannot be read: %w", err)
	}
	defer func() { err = errors.Join(err, dev.Close()) }()
	head := make([]byte, ids.BlockSize)
	if _, err := dev.ReadAt(head, 0); err != nil || strings.HasPrefix(string(head[flashMarkAt:]), flashMark) {
		return err
	}
	blank, err := machine.BlankUEFI(kind)
	if err != nil {
		return err
	}
	if _, err := dev.WriteAt(blank, 0); err != nil {
		return err
	}
	return dev.Flush()
}
