package host

import (
	"context"
	"time"

	"google.golang.org/grpc"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/netplane/keyring"
)

// A newly enrolled client may connect before this host has received the updated list of
// credentials. Its connection makes the host fetch the list immediately (keyring.OnUnknown), and
// these interceptors delay the call until the list has arrived.

const (
	knownWait = time.Second // an unknown client is refused after this time
	knownPoll = 10 * time.Millisecond
)

func awaitKnown(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, knownWait)
	defer cancel()
	for p := keyring.Caller(ctx); p.Name == "" && !p.Anybody && ctx.Err() == nil; p = keyring.Caller(ctx) {
		linux.Sleep(ctx, knownPoll)
	}
}

func knownUnary(ctx context.Context, req any, _ *grpc.UnaryServerInfo, next grpc.UnaryHandler) (any, error) {
	awaitKnown(ctx)
	return next(ctx, req)
}

func knownStream(srv any, ss grpc.ServerStream, _ *grpc.StreamServerInfo, next grpc.StreamHandler) error {
	awaitKnown(ss.Context())
	return next(srv, ss)
}
