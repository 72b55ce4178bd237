package host

import (
	"context"
	"encoding/hex"
	"fmt"
	"slices"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/internal/allowance"
	"github.com/cairnstore/cairn/internal/retry"
	"github.com/cairnstore/cairn/proto/pb"
)

// A failure at start-up either ends the process, which its supervisor restarts, or is retried
// through Host.retries and shown by `cairn status`.

// Kinds of the host's work in Host.retries. The gateway adds volumes and snapshots.
const (
	retryDevice = "device"
	retrySocket = "socket"

	noteGarbage   = "garbage"
	noteRecord    = "rescue-record"
	noteKeys      = "key-report"
	noteChecksums = "checksums"
	noteUnsaved   = "unsaved"
)

// failedWork lists what the host is retrying or working around, or is about to be unable to do.
func (h *Host) failedWork() (out []*pb.Retry) {
	out = slices.Concat(h.goneFiles(), h.goneSocket(), h.expiringCertificate(), h.nbdClientTroubles(), h.slowStores(), h.devices.troubles())
	for _, f := range h.retries.Failures() {
		out = append(out, &pb.Retry{Kind: f.Kind, Name: f.Name, Why: f.Err.Error(), SinceUnixNs: f.Since.UnixNano()})
	}
	if err := h.gw.CacheTrouble(); err != nil { // the next read of an image tries again
		out = append(out, &pb.Retry{Kind: "image-cache", Why: err.Error()})
	}
	if err := h.chunks.NearConnLimit(); err != nil {
		out = append(out, &pb.Retry{Kind: "connections", Why: err.Error()})
	}
	if err := allowance.CheckDescriptors(); err != nil {
		out = append(out, &pb.Retry{Kind: "descriptors", Why: err.Error()})
	}
	return out
}

// slowStores lists this host's stores that lack a staging area, and any that its volumes avoid reading.
func (h *Host) slowStores() (out []*pb.Retry) {
	for _, s := range h.inUse.all() {
		if err := s.Unstaged(); err != nil {
			out = append(out, &pb.Retry{Kind: "staging", Name: s.ID().Short(), Why: err.Error()})
		}
	}
	for _, s := range h.gw.SlowReaders() {
		r := &pb.Retry{Kind: health.SlowDisk, Name: hex.EncodeToString(s.Store[:]), SinceUnixNs: time.Now().Add(-s.For).UnixNano(),
			Why: fmt.Sprintf("reads take far longer than on other replicas, such as %v", s.Took.Round(10*time.Millisecond))}
		if s.Network {
			r.Kind = health.SlowPath
		}
		out = append(out, r)
	}
	return out
}

// serveLocalControl serves the control service on a local socket, whose clients need no credential.
func (h *Host) serveLocalControl() {
	ctx, cancel := context.WithCancel(context.Background())
	h.cleanups = append(h.cleanups, func() error { cancel(); return nil })
	repeat := h.retries.Try(ctx, retry.Work{Kind: retrySocket}, func() error {
		l, err := h.keys.ListenLocal(h.cfg.Control)
		if err == nil {
			go h.served("local control service", func() error { return h.grpc.Serve(l) })
		}
		return err
	})
	if repeat != nil {
		go repeat()
	}
}
