// This file recognizes programs of release 1.2.0 and earlier, which lack the safeguards of package admin.
//
// That prevents mistakes, and is no access control: a caller chooses its user agent.

package access

import (
	"context"
	"strings"

	"google.golang.org/grpc/metadata"

	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/status"
)

// UserAgent begins the user agent of this release's calls. Earlier releases have only that of gRPC.
const UserAgent = "cairn"

// ErrOutdated refuses a request that an outdated program could make unsafely.
var ErrOutdated = status.Errorf(status.Permission, "this cairn is older than the cluster, and lacks safeguards for this operation: upgrade this command line")

// EarlierRelease reports whether a call comes from a program of an earlier release.
func EarlierRelease(ctx context.Context) bool {
	agent := metadata.ValueFromIncomingContext(ctx, "user-agent")
	return len(agent) > 0 && strings.HasPrefix(agent[0], "grpc-go/")
}

// Outdated reports whether a call comes from an earlier release, and not from a host or its task.
func Outdated(ctx context.Context) bool {
	return EarlierRelease(ctx) && !keyring.Caller(ctx).Is("host") && CallingTask(ctx) == nil
}
