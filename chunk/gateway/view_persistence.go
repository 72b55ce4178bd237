// This file keeps attached snapshots across restarts of the process.

package gateway

import (
	"context"
	"encoding/json"
	"errors"
	"maps"
	"math"
	"os"
	"strings"
	"sync"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/internal/retry"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// anyRecovery is later than every recovery.
const anyRecovery = math.MaxInt64

// keptViews holds the snapshots attached here, with their grants. Metadata has no record of them,
// so without the grants the next process could not prove that they were requested.
type keptViews struct {
	mu  sync.Mutex             // guards the fields below, and the files
	all map[string][]*pb.Grant // by VOLUME@SNAPSHOT

	// recoveries has the time of the last recovery that a view's clients know, or 0. A view with a later
	// one stays listed, but closed. A view that an earlier release has saved has no entry.
	recoveries map[string]int64
}

// recoveriesPath names the file of keptViews.recoveries. The format of Config.Views has no room for them.
func recoveriesPath(views string) string {
	return strings.TrimSuffix(views, ".json") + "-recoveries.json"
}

// knownRecovery returns the last recovery with which a view may be opened without an attach.
func (k *keptViews) knownRecovery(name string) int64 {
	k.mu.Lock()
	defer k.mu.Unlock()
	if at, ok := k.recoveries[name]; ok {
		return at
	}
	return anyRecovery
}

func (k *keptViews) grants(name string) []*pb.Grant {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.all[name]
}

// keepView records a kept view.
func (g *Gateway) keepView(v *Volume) {
	k := &g.views
	k.mu.Lock()
	defer k.mu.Unlock()
	if g.cfg.Views != "" {
		k.all[v.name], k.recoveries[v.name] = v.grants.all(), v.recoveries.atAttach
		g.saveViews()
	}
}

// keepGrants updates the grants in a view's record, if that has any.
func (g *Gateway) keepGrants(v *Volume) {
	k := &g.views
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.all[v.name] != nil {
		k.all[v.name] = v.grants.all()
		g.saveViews()
	}
}

// forgetView removes a view's record, and reports whether there was one.
func (g *Gateway) forgetView(name string) bool {
	k := &g.views
	k.mu.Lock()
	defer k.mu.Unlock()
	_, known := k.all[name]
	if known {
		delete(k.all, name)
		delete(k.recoveries, name)
		g.saveViews()
	}
	return known
}

// saveViews is called with views.mu held. After a failure, the views are served regardless.
func (g *Gateway) saveViews() {
	err := saveByView(g.cfg.Views, g.views.all)
	if err != nil {
		g.log.Warn("cannot save the list of attached snapshots; they will not be reattached after a restart", "err", err)
	} else if err = saveByView(recoveriesPath(g.cfg.Views), g.views.recoveries); err != nil {
		g.log.Warn("cannot save the recoveries of attached snapshots; after a restart, a client may not learn of one", "err", err)
	}
	g.cfg.Retries.Remember(retry.Work{Kind: noteUnsaved, Name: "the list of attached snapshots"}, err)
}

// loadViews reads the views that the previous process saved.
func (g *Gateway) loadViews() {
	if g.cfg.Views == "" {
		return
	}
	k := &g.views
	var err error
	if k.all, err = loadByView[[]*pb.Grant](g.cfg.Views); err != nil {
		g.log.Error("cannot load the list of attached snapshots; attach them again", "err", err)
	}
	if k.recoveries, err = loadByView[int64](recoveriesPath(g.cfg.Views)); err != nil {
		g.log.Warn("cannot load the recoveries of attached snapshots; those of recovered volumes must be attached again", "err", err)
		for name := range k.all {
			k.recoveries[name] = 0
		}
	}
	maps.DeleteFunc(k.recoveries, func(name string, _ int64) bool { return !k.has(name) })
}

func saveByView[T any](path string, m map[string]T) error {
	b, err := json.Marshal(m)
	if err != nil {
		return err
	}
	return linux.Replace(path, b)
}

// loadByView returns an empty map if the file is missing, and with an error.
func loadByView[T any](path string) (m map[string]T, err error) {
	b, err := os.ReadFile(path)
	if err == nil {
		err = json.Unmarshal(b, &m)
	} else if errors.Is(err, os.ErrNotExist) {
		err = nil
	}
	if err != nil || m == nil {
		m = map[string]T{}
	}
	return m, err
}

// has reports whether a snapshot should be attached here.
func (k *keptViews) has(name string) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	_, known := k.all[name]
	return known
}

// showAgain reattaches the saved views. wg waits for the first attempts; retries run in the
// background.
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

// showKept attaches a snapshot again, unless it has been detached, removed or recovered.
func (g *Gateway) showKept(ctx context.Context, name string) error {
	if !g.views.has(name) || g.ctx.Err() != nil {
		return nil
	}
	_, err := g.showAndKeep(ctx, name, g.views.knownRecovery(name))
	switch status.Of(err) {
	case status.NotFound, status.Permission:
		g.forgetView(name)
	case status.Fenced: // the record keeps its clients out
	default:
		return err
	}
	g.log.Warn("cannot reattach snapshot", "snapshot", name, "err", err)
	return nil
}
