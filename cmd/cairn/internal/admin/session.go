// Package admin is the base of cairn's administrative operations: the Session, which is a connection to a cluster,
// tasks, and the means to repeat an operation or to make it conditional.
//
// The operations are in the packages below it. Each may import those before it: userops, volumeops, vmops, backupops,
// clusterops. They have one service for each kind of object, such as volumeops.Volumes(session). A service is a view of
// a Session without state of its own. It validates a request, applies defaults and runs the steps. Operations leave
// nothing half done when they fail or are retried.
//
// The command line, the HTTP API and the CSI driver only translate their input into service calls. These packages
// parse no flags and print no tables: they report messages and progress through the Session.
package admin

import (
	"context"
	"time"

	"github.com/cairnstore/cairn/chunk/vault"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/proto/pb"
)

// ShortWait is the timeout of an operation's auxiliary steps.
const ShortWait = 30 * time.Second

// Session is an administrator's connection to a cluster.
type Session struct {
	Meta  *metaclient.Client
	Conns *ConnPool                        // nil: each call to a host opens a new connection
	Who   string                           // the caller's name in the event log
	Say   func(format string, args ...any) // reports to the user what was done or is being waited for
	// Progress starts a progress display for total bytes.
	Progress func(what string, total int64) Progress
	// TaskOptions applies to operations that run as tasks.
	TaskOptions TaskOptions
	// Repeat applies to the one operation that the session runs. It may be nil.
	Repeat *Repeat
	// Vault holds the encryption keys of the host on which the session runs; nil elsewhere.
	Vault *vault.Vault

	// TaskRun is the attempt that this session acts for, and WorkerHost the host that runs it. Only a worker has them.
	TaskRun    *TaskRun
	WorkerHost string
	// SilentHosts has the hosts that timed out on a VM status call, and the state to show for their VMs.
	SilentHosts map[string]string
}

// Do submits a metadata command and discards its result. Front ends call a service instead.
func (s *Session) Do(ctx context.Context, c *pb.Command) error {
	_, err := s.Meta.Do(ctx, c)
	return err
}

// Uninterruptible returns a context for a short step that must not be cancelled: a cancelled call
// might still take effect, and nothing would roll it back.
func Uninterruptible(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.WithoutCancel(ctx), ShortWait)
}

// Progress displays the progress of a running operation.
type Progress interface {
	Add(n int64)
	Finish(err error)
}
