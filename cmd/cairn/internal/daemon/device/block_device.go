package device

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/internal/retry"
	"github.com/cairnstore/cairn/nbd"
	"github.com/cairnstore/cairn/nbd/kernel"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// This file creates, resizes and removes the kernel block devices of attachments.

// block creates a kernel block device for an attachment, unless it has one.
func (s *Service) block(ctx context.Context, a *attachment) error {
	leave, err := s.enter(ctx, a.g.volume, requested)
	if err != nil {
		return err
	}
	defer leave()
	s.mu.Lock()
	path := a.path
	s.mu.Unlock()
	if path != "" {
		return nil
	}
	kc := s.kernelConfig(a, -1)
	d, err := kernel.Attach(ctx, kc)
	if err != nil {
		return err
	}
	kc.Index = d.Index
	go s.keepDevice(a, kc)
	s.mu.Lock()
	defer s.mu.Unlock()
	a.path = d.Path
	s.saved.Devices[a.g.volume] = d.Path
	return s.save()
}

func (s *Service) kernelConfig(a *attachment, index int) kernel.Config {
	// In a container, the service's directory is the only one that the next process sees too.
	kc := kernel.Config{URI: nbd.UnixURI(a.g.volume, NBDSocket(s.cfg.Dir)), Index: index, RecordDir: s.cfg.Dir, Log: s.cfg.Log, Faults: s.retries}
	if s.cfg.Node != "" {
		kc.DeadTimeout = nodeDeadTimeout
	}
	return kc
}

// keepDevice reconnects a block device after a restart of this service, and passes size changes on
// to it. It ends with the attachment, because another volume may get the device next.
func (s *Service) keepDevice(a *attachment, kc kernel.Config) {
	if err := kernel.Keep(a.ctx, kc); err != nil && a.ctx.Err() == nil {
		s.note(noteBlock, a.g.volume, err)
		s.cfg.Log.Error("stopped reconnecting a block device", "uri", kc.URI, "err", err)
	}
}

// keptBlock returns the block device that the previous process created for a volume, or "" if it is
// gone. Its number may belong to another volume by now. That process may also have been killed before
// it could record the device.
func (s *Service) keptBlock(name string) (string, error) {
	s.mu.Lock()
	path := s.saved.Devices[name]
	s.mu.Unlock()
	if path == "" && s.cfg.Node == "" { // a user may have attached the socket's URI
		return "", nil
	}
	devices, err := kernel.Devices()
	for _, d := range devices {
		if d.URI == nbd.UnixURI(name, NBDSocket(s.cfg.Dir)) && (path == "" || d.Path == path) {
			return d.Path, nil
		}
	}
	return "", err
}

// keepBlock adopts the block device that the previous process created for a volume.
func (s *Service) keepBlock(a *attachment) error {
	s.mu.Lock()
	path := a.path
	s.mu.Unlock()
	if path == "" {
		return nil
	}
	index, err := kernel.ParseDevice(path)
	if err == nil {
		go s.keepDevice(a, s.kernelConfig(a, index))
	}
	return err
}

// grown waits until the kernel has the volume's current size, which keepDevice passes on.
func (s *Service) grown(ctx context.Context, a *attachment) error {
	s.mu.Lock()
	path := a.path
	s.mu.Unlock()
	for path != "" {
		devices, err := kernel.Devices()
		if err != nil {
			return err
		}
		if slices.ContainsFunc(devices, func(d kernel.Device) bool { return d.Path == path && d.SizeBytes >= a.Size() }) {
			return nil
		}
		if linux.Sleep(ctx, redialEvery) != nil {
			return status.Errorf(status.Timeout, "%s has not grown yet: retry", path)
		}
	}
	return nil
}

// removeBlock disconnects an attachment's block device, unless it is in use.
func (s *Service) removeBlock(ctx context.Context, a *attachment) error {
	s.mu.Lock()
	path := a.path
	s.mu.Unlock()
	if path == "" {
		return nil
	}
	index, err := kernel.ParseDevice(path)
	if err != nil {
		return err
	}
	if err := kernel.CheckUnused(ctx, index); err != nil {
		return err
	}
	if err := kernel.Detach(ctx, index); err != nil && status.Of(err) != status.NotFound {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	a.path = ""
	return nil
}

// followEvery is the polling interval for volume sizes.
const followEvery = 2 * time.Second

// follow polls the sizes of the attached volumes, so that a resize takes effect here.
func (s *Service) follow() {
	for linux.Sleep(s.ctx, followEvery) == nil {
		for _, a := range s.attachments() {
			_, err := a.refresh(s.ctx)
			s.retries.Note(retry.Work{Kind: noteSize, Name: a.g.volume}, err)
		}
	}
}

// refresh fetches a volume's size. It returns the volume, or nil for a snapshot or a lost attachment.
func (a *attachment) refresh(ctx context.Context) (*pb.Volume, error) {
	if ids.IsSnapshot(a.g.volume) || a.ended() != nil {
		return nil, nil
	}
	v, err := a.g.meta.Volume(ctx, fmt.Sprintf("id:%d", a.id))
	if v.GetSizeBytes() > a.size.Load() {
		a.size.Store(v.SizeBytes)
	}
	return v, err
}

// confirm refreshes an attachment, and returns an error if it is lost. After a network partition,
// its connection may not have noticed that yet.
func (a *attachment) confirm(ctx context.Context) error {
	v, err := a.refresh(ctx)
	if v != nil && (v.HolderHost == "" || v.Client != a.g.client) {
		a.end(status.Errorf(status.Fenced, "volume %s was taken over: it is attached for another client, or detached", v.Name))
	}
	return cmp.Or(err, a.ended())
}
