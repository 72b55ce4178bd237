// This file reports the progress of the copies that a gateway makes for a task.

package volumeops

import (
	"context"
	"sync"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/internal/linux"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/proto/pb"
)

// gatewayPoll is the interval at which a gateway is asked for its progress.
const gatewayPoll = time.Second

// whileCopying calls wait, which returns when host has flattened or rekeyed v. Meanwhile it reports
// how far the host has come.
func whileCopying(ctx context.Context, r *admin.TaskRun, doing string, v *pb.Volume, host string, wait func() error) error {
	if r.ID() == 0 { // no task records the progress
		return wait()
	}
	bar, shown := r.Progress(doing+" "+v.Name, int64(v.SizeBytes)), uint64(0)
	defer bar.Finish(admin.ErrNoSummary)
	// Nothing resumes from the cursor. A new one only tells that a crash was not in vain.
	var furthest uint64
	if err := r.Cursor(&furthest); err != nil {
		return err
	}
	polls, stop := context.WithCancel(ctx)
	var polling sync.WaitGroup
	polling.Go(func() {
		for committed := time.Now(); linux.Sleep(polls, gatewayPoll) == nil; {
			rep, _ := metaclient.OnHost(polls, r.Meta, host, pb.HostControlClient.VolumeStats, &pb.VolumeRef{Volume: v.Name}) // wait reports what is wrong
			if at := min(rep.GetCopyOffset(), v.SizeBytes); at > shown {
				bar.Add(int64(at - shown))
				shown = at
			}
			if shown > furthest && time.Since(committed) >= admin.CommitInterval && r.Commit(ctx, r.Step(), shown) == nil {
				furthest, committed = shown, time.Now()
			}
		}
	})
	err := wait()
	stop()
	if polling.Wait(); err == nil {
		bar.Add(int64(v.SizeBytes - shown))
	}
	return err
}
