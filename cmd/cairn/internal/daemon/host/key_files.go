package host

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/cairnstore/cairn/internal/allowance"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/internal/retry"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

// This file watches this host's encryption key files.

// keyFilePoll is how often the key files are read. One may be on a file system that is mounted
// after the host has started, and an administrator may replace a wrong one.
const keyFilePoll = 2 * time.Second

// keyFiles tracks the state of the host's encryption key files.
type keyFiles struct {
	mu       sync.Mutex                // guards the fields below
	reported map[string]string         // fingerprints registered with the metadata, by name; nil if unknown
	failed   map[string]*pb.KeyTrouble // keys that cannot be read, by name
}

// readKeys returns the fingerprints of the readable keys, and records why the others are
// unreadable.
func (h *Host) readKeys() map[string]string {
	fingerprints, errs := h.vault.Fingerprints()
	k := &h.keyFiles
	k.mu.Lock()
	defer k.mu.Unlock()
	failed := map[string]*pb.KeyTrouble{}
	for name, err := range errs {
		if known, ok := k.reported[name]; ok && allowance.OutOfDescriptors(err) {
			fingerprints[name] = known
			continue
		}
		if failed[name] = k.failed[name]; failed[name].GetWhy() != err.Error() {
			failed[name] = &pb.KeyTrouble{Name: name, Why: err.Error(), SinceUnixNs: time.Now().UnixNano()}
			h.log.Error("cannot use an encryption key; retrying every few seconds", "key", name, "err", err)
		}
	}
	k.failed = failed
	return fingerprints
}

func (k *keyFiles) setReported(fingerprints map[string]string) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.reported = fingerprints
}

func (k *keyFiles) isReported(fingerprints map[string]string) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.reported != nil && maps.Equal(k.reported, fingerprints)
}

// troubles lists the keys that cannot be read, by name.
func (k *keyFiles) troubles() (out []*pb.KeyTrouble) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, name := range slices.Sorted(maps.Keys(k.failed)) {
		out = append(out, k.failed[name])
	}
	return out
}

// watchKeyFiles tells the metadata when a key file appears, disappears or changes.
func (h *Host) watchKeyFiles(ctx context.Context) {
	for len(h.cfg.Wraps) > 0 && linux.Sleep(ctx, linux.UntilNext(keyFilePoll)) == nil {
		if h.keyFiles.isReported(h.readKeys()) {
			continue
		}
		err := h.introduce(ctx)
		if h.retries.Note(retry.Work{Kind: noteKeys}, err); err == nil {
			h.retries.Wake()
		} else if ctx.Err() == nil {
			h.log.Warn("cannot register this host's current encryption keys; will retry", "err", err)
		}
	}
}

// checkClusterKey refuses a key of this host that is not the cluster's key of its name.
func (h *Host) checkClusterKey(ctx context.Context, name, fingerprint string) error {
	rep, err := h.meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Hosts{Hosts: true}})
	if err != nil {
		return err
	}
	return state.FingerprintsOf(rep).CheckWrap(h.cfg.Name, name, fingerprint)
}
