// This file finds out what the machine's block devices hold, without waiting for one that hangs.

package drive

import (
	"cmp"
	"context"
	"sync"
	"time"

	"github.com/cairnstore/cairn/proto/pb"
)

const (
	maxListed    = 512
	probeWait    = 3 * time.Second
	probesAtOnce = 32
	probeTurn    = 100 * time.Millisecond // after this, a probe no longer counts for probesAtOnce
	maxDetail    = 200
)

// Content is what a device holds. The zero value stands for unknown data.
type Content struct {
	Blank bool
	Store []byte // the ID of its store
}

// Lister lists block devices. The kernel cannot cancel a read, so all calls share one probe of each
// device, and a disk that hangs holds only one thread.
type Lister struct {
	root    string
	read    func(path string) (Content, error)
	turns   chan struct{}
	running sync.Map // *probe by path
}

// NewLister returns a Lister that examines devices with read.
func NewLister(read func(path string) (Content, error)) *Lister {
	return &Lister{root: "/", read: read, turns: make(chan struct{}, probesAtOnce)}
}

type probe struct {
	done, overdue chan struct{}
	content       Content // and err, once done is closed
	err           error
}

// List returns the devices in the order of their names, and the number of those beyond maxListed.
func (l *Lister) List(ctx context.Context) (devices []*pb.BlockDevice, omitted int, err error) {
	all, err := blockDevices(l.root)
	if err != nil {
		return nil, 0, err
	}
	listed := all[:min(len(all), maxListed)]
	var wg sync.WaitGroup
	for _, d := range listed {
		if devices = append(devices, d.BlockDevice); d.State == "" {
			wg.Go(func() { l.examine(ctx, d) })
		}
	}
	wg.Wait()
	relatePartitions(l.root, all)
	return devices, len(all) - len(listed), ctx.Err()
}

// examine sets a device's state from its content.
func (l *Lister) examine(ctx context.Context, d blockDevice) {
	p := l.start(d.Device)
	select {
	case <-ctx.Done():
	case <-p.overdue:
		d.State, d.Detail = unresponsive, "check the kernel log, the cable and the controller"
	case <-p.done:
		switch {
		case p.err != nil:
			d.State, d.Detail = unusable, printable(p.err.Error(), maxDetail)
		case p.content.Store != nil:
			d.State, d.Store = holdsStore, p.content.Store
		case p.content.Blank && d.signature(l.root) == "":
			d.State = free
		default:
			d.State, d.Detail = hasSignature, cmp.Or(d.signature(l.root), "unknown format")
		}
	}
}

// start returns the running probe of a device, or a new one.
func (l *Lister) start(path string) *probe {
	p := &probe{done: make(chan struct{}), overdue: make(chan struct{})}
	if earlier, found := l.running.LoadOrStore(path, p); found {
		return earlier.(*probe)
	}
	go func() {
		l.turns <- struct{}{}
		endTurn := sync.OnceFunc(func() { <-l.turns })
		defer endTurn()
		defer time.AfterFunc(probeTurn, endTurn).Stop()
		defer time.AfterFunc(probeWait, func() { close(p.overdue) }).Stop()
		p.content, p.err = l.read(path)
		l.running.Delete(path)
		close(p.done)
	}()
	return p
}
