package host

import (
	"context"
	"slices"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/internal/retry"
)

// metaAddrsPoll is how often the host compares the metadata nodes' addresses with the saved ones.
const metaAddrsPoll = 500 * time.Millisecond

// saveMetaAddrs saves the addresses that heartbeats report, so that the next start finds the
// cluster even if all configured ones are gone. It also saves the news of a restore.
func (h *Host) saveMetaAddrs(ctx context.Context) {
	saved, warned := h.cfg.LearnedMeta(), false
	for ending := false; !ending; {
		ending = linux.Sleep(ctx, linux.UntilNext(metaAddrsPoll)) != nil
		now := h.meta.Addresses()
		if len(now) == 0 {
			continue
		}
		err := h.restores.Save()
		if err == nil && !slices.Equal(now, saved) {
			err = h.cfg.SaveLearnedMeta(now)
		}
		if h.retries.Note(retry.Work{Kind: noteUnsaved, Name: "the addresses of the metadata nodes"}, err); err == nil {
			saved, warned = now, false
		} else if !warned {
			warned = true
			h.log.Warn("cannot save the addresses of the metadata nodes; will retry", "err", err)
		}
	}
}

// saveProgress saves how far the metadata has come. It also runs while the host is waiting to register.
func (h *Host) saveProgress(ctx context.Context) {
	for ending, warned := false, false; !ending; {
		ending = linux.Sleep(ctx, linux.UntilNext(metaAddrsPoll)) != nil
		err := h.progress.Save(ending)
		if h.retries.Note(retry.Work{Kind: noteUnsaved, Name: "the metadata's progress"}, err); err != nil && !warned {
			h.log.Warn("cannot save the metadata's progress; will retry", "err", err)
		}
		warned = err != nil
	}
}
