package gateway

import (
	"context"
	"encoding/json"
	"errors"
	"maps"
	"os"
	"sync"

	"github.com/cairnstore/cairn/proto/linux"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/retry"
	"github.com/cairnstore/cairn/proto/status"
)

// keptViews are the snapshots that somebody has attached here, with their grants. Metadata has
// no entry of them, so that the next process could not prove that anybody has asked for one.
type keptViews struct {
	mu  sync.Mutex             // guards all, and the file
	all map[string][]*pb.Grant // by VOLUME@SNAPSHOT
}

func (k *keptViews) grants(name string) []*pb.Grant {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.all[name]
}

// keepView notes the grants of a view that somebody keeps; nil: it is over.
func (g *Gateway) keepView(name string, v *Volume) {
	k := &g.views
	k.mu.Lock()
	defer k.mu.Unlock()
	if _, known := k.all[name]; g.cfg.Views == "" || v == nil && !known {
		return
	}
	if v == nil {
		delete(k.all, name)
	} else {
		k.all[name] = v.grants.all()
	}
	b, err := json.Marshal(k.all)
	if err == nil {
		err = linux.Replace(g.cfg.Views, b)
	}
	if err != nil { // it is served all the same
		g.log.Warn("which snapshots are attached here is not kept for the next process", "err", err)
	}
}

// loadViews reads what the last process has kept.
func (g *Gateway) loadViews() {
	b, err := os.ReadFile(g.cfg.Views)
	if err == nil {
		err = json.Unmarshal(b, &g.views.all)
	}
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		g.log.Error("snapshots that were attached here are not any more: attach them again", "err", err)
	}
	if err != nil || g.views.all == nil {
		g.views.all = map[string][]*pb.Grant{}
	}
}

// has reports whether a snapshot is to be attached here.
func (k *keptViews) has(name string) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	_, known := k.all[name]
	return known
}

// showAgain attaches them again. wg waits for the first attempts; retries run in the background.
func (g *Gateway) showAgain(ctx context.Context, wg *sync.WaitGroup) {
	g.views.mu.Lock()
	all := maps.Clone(g.views.all)
	g.views.mu.Unlock()
	for name := range all {
		wg.Go(func() {
			if repeat := g.cfg.Retries.Try(ctx, retry.Work{Kind: retrySnapshot, Name: name}, func() error { return g.showKept(ctx, name) }); repeat != nil {
				go repeat()
			}
		})
	}
}

// showKept attaches a snapshot again, unless it has been detached or removed.
func (g *Gateway) showKept(ctx context.Context, name string) error {
	if !g.views.has(name) || g.ctx.Err() != nil {
		return nil
	}
	_, err := g.Show(ctx, name)
	if k := status.Of(err); k == status.NotFound || k == status.Permission {
		g.keepView(name, nil)
		g.log.Warn("snapshot not attached again", "snapshot", name, "err", err)
		return nil
	}
	return err
}
