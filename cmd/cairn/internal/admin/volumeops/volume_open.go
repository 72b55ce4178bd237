// This file connects to a borrowed volume, from its host or from any other machine.

package volumeops

import (
	"bytes"
	"context"
	"fmt"

	"github.com/cairnstore/cairn/internal/linux"
	nbdclient "github.com/cairnstore/cairn/nbd/client"
)

// openLoan opens a borrowed volume. It prefers the host's NBD socket, which is faster. If that is on
// another machine or closed to this user, it uses the host's control port and the caller's credential.
func (s VolumeService) openLoan(ctx context.Context, l *loan) (*nbdclient.Client, error) {
	u, err := nbdclient.ParseURI(l.uri)
	if err != nil {
		return nil, err
	}
	// The same path may lead to another host's socket here, even to one of another cluster.
	if len(l.socketID) > 0 && bytes.Equal(linux.FileID(u.Addr), l.socketID) {
		dev, err := nbdclient.Dial(ctx, l.uri, nil)
		if err == nil {
			return dev, nil
		}
		if s.TaskRun != nil {
			return nil, fmt.Errorf("cannot open the NBD socket of host %s (see `cairn status`): %w", l.host, err)
		}
	}
	h, err := s.Meta.Host(ctx, l.host)
	if err != nil {
		return nil, err
	}
	conn, err := s.Meta.DialBorrowed(ctx, h.Host, u.Export, l.ticket)
	if err != nil {
		return nil, fmt.Errorf("cannot open %s on host %s: %w", u.Export, l.host, err)
	}
	return nbdclient.Open(ctx, conn, u.Export)
}
