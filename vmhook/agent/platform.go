// This file tells what this host can run, and which failures of a start are due to the host.

package agent

import (
	"context"
	"errors"
	"sync"

	"github.com/cairnstore/cairn/internal/lazy"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/vmhook/machine"
	"github.com/cairnstore/cairn/vmhook/platform"
)

// Platform returns what this host can run with the QEMU, firmware and swtpm that are installed now.
// The caller must not modify the result.
func (a *Agent) Platform(ctx context.Context) *pb.HostPlatform { return a.platform.Current(ctx) }

// WatchPlatform reports the host's platform and its changes until ctx ends; see platform.Tracker.
func (a *Agent) WatchPlatform(ctx context.Context, report func(*pb.HostPlatform) error) {
	var probes sync.WaitGroup
	defer probes.Wait()
	probes.Go(func() { a.awaitKVM(ctx) })
	a.platform.Watch(ctx, report)
}

// checkPlatform refuses a VM that needs something that this host lacks.
func (a *Agent) checkPlatform(ctx context.Context, v *pb.VM) error {
	if lacks := state.Lacks(a.Platform(ctx), v); lacks != "" {
		return platform.Fault(status.Errorf(status.NotFound, "VM %s: this host %s", v.GetName(), lacks))
	}
	return nil
}

// badBootFile matches QEMU's complaints about the contents of a kernel or an initrd.
var badBootFile = lazy.Regexp(`(?i)(load|loading|invalid|linux|uncompressed) kernel|initrd is too large`)

// blame marks the failure of a machine's start as the host's fault, unless the machine's
// specification would fail on any host. Its volumes have been attached by then.
func blame(spec *machine.Spec, err error) error {
	refused := errors.Is(err, machine.ErrQEMUExited)
	switch kind := status.Of(err); {
	case spec.Possible() != nil, kind == status.Exists, kind == status.Invalid && !refused, refused && badBootFile().MatchString(err.Error()):
		return err
	}
	return platform.Fault(err)
}
