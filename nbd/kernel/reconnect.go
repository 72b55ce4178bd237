// This file keeps an attached device connected across server restarts.

package kernel

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/cairnstore/cairn/internal/retry"
	"github.com/cairnstore/cairn/nbd/client"
)

// Keep replaces a device's dead connections and tells the kernel when the volume has grown. It
// returns nil when the device is detached or ctx is done. It may be started at any time, even after
// an earlier Keep of the device was killed. Running two at once is harmless. It does not connect
// the device to another volume that has taken the name, or to one that was rolled back.
func Keep(ctx context.Context, cfg Config) error {
	if err := cfg.defaults(); err != nil {
		return err
	}
	f, err := family()
	if err != nil {
		return err
	}
	ev, err := subscribe(f)
	if err != nil {
		return err
	}
	k := &keeper{cfg: cfg, f: f, suspect: true, record: recordOf(cfg.URI, cfg.Index)}
	k.record.load(recordPath(cfg.RecordDir, cfg.Index))
	news, ended := make(chan struct{}, 1), make(chan error, 1)
	go func() { ended <- k.listen(ev, news) }()
	err = errors.Join(k.run(ctx, news), ev.f.Close())
	if heard := <-ended; !errors.Is(heard, os.ErrClosed) {
		err = errors.Join(err, heard)
	}
	for _, kind := range []string{noteDead, noteAway, noteRecord} {
		k.note(kind, nil)
	}
	return err
}

type keeper struct {
	cfg Config
	f   *netlink.GenlFamily

	record  record
	suspect bool // some connections may be dead
	away    bool // the server was unreachable at the last check
}

// The kinds of faults. $name stands for the device.
const (
	noteDead   = "$name lost a connection in the last day"
	noteAway   = "$name cannot reach its server, and its requests may be waiting"
	noteRecord = "the record of $name is out of date"
)

// note lists a fault for a day. A nil error removes it.
func (k *keeper) note(kind string, err error) {
	k.cfg.Faults.Remember(retry.Work{Kind: kind, Name: path(k.cfg.Index)}, err)
}

// listen forwards the kernel's notifications until the subscription is closed.
func (k *keeper) listen(ev *events, news chan<- struct{}) error {
	for {
		index, err := ev.dead()
		if err != nil {
			return err
		}
		if index == k.cfg.Index {
			k.note(noteDead, fmt.Errorf("it broke or timed out at %s", time.Now().Format(time.RFC3339)))
		} else if index != -1 {
			continue
		}
		select {
		case news <- struct{}{}:
		default: // a check is already pending
		}
	}
}

func (k *keeper) run(ctx context.Context, news <-chan struct{}) error {
	t := time.NewTicker(followEvery)
	defer t.Stop()
	again := time.NewTimer(0)
	defer again.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-news:
			k.suspect = true
		case <-again.C:
		case <-t.C:
		}
		up, err := connections(k.f)
		if err != nil {
			return err
		}
		if !up[k.cfg.Index] {
			k.cfg.Log.Info("device detached", "device", path(k.cfg.Index))
			return nil
		}
		err = k.refresh(ctx)
		switch k.note(noteAway, err); {
		case err == nil:
			if k.away {
				k.cfg.Log.Info("server is back", "device", path(k.cfg.Index))
			}
			k.away = false
		case ctx.Err() != nil:
			return nil
		default:
			if !k.away {
				k.cfg.Log.Warn("server is unreachable: requests are waiting", "device", path(k.cfg.Index), "for", k.cfg.DeadTimeout, "err", err)
			}
			k.away, k.suspect = true, true
			again.Reset(reconnectEvery)
		}
	}
}

// reconnectEvery is the interval between attempts to reach the server. A killed gateway is back in
// well under a second.
const reconnectEvery = 100 * time.Millisecond

// refresh replaces dead connections and updates the device's size.
func (k *keeper) refresh(ctx context.Context) error {
	infoCtx, cancel := context.WithTimeout(ctx, dialWait)
	x, err := client.InfoAgain(infoCtx, k.cfg.URI, nil, k.record.Binding)
	cancel()
	if err != nil { // the device may have been detached and attached again since the last check
		k.record.Owner = recordOf(k.cfg.URI, k.cfg.Index).Owner
		k.record.load(recordPath(k.cfg.RecordDir, k.cfg.Index))
		return err
	}
	if x.Binding.Known() && x.Binding != k.record.Binding {
		err := k.record.bind(k.cfg, x.Binding)
		if k.note(noteRecord, err); err != nil { // the device is in use, and this process knows its binding
			k.cfg.Log.Warn("cannot update a device's record", "err", err)
		}
	}
	if k.suspect {
		if err := k.offer(ctx); err != nil {
			return err
		}
		k.suspect = false
	}
	now, err := sizeOf(k.cfg.Index)
	if err != nil || x.Size <= now {
		return err
	}
	m := message{family: k.f, cmd: cmdReconfigure}
	m.u32(attrIndex, uint32(k.cfg.Index))
	m.u64(attrSize, x.Size)
	m.identifier(k.cfg.URI)
	if _, err := m.do(); err != nil {
		return err
	}
	k.cfg.Log.Info("device has grown", "device", path(k.cfg.Index), "from", now, "to", x.Size)
	return nil
}

// offer passes the kernel a full set of new connections. The kernel uses them to replace dead ones
// and drops the rest, without reporting which.
func (k *keeper) offer(ctx context.Context) error {
	files, _, err := dialAll(ctx, k.cfg, k.record.Binding)
	defer closeAll(files)
	if err != nil {
		return err
	}
	m := message{family: k.f, cmd: cmdReconfigure}
	m.u32(attrIndex, uint32(k.cfg.Index))
	m.seconds(attrDeadConn, k.cfg.DeadTimeout)
	m.sockets(files)
	m.identifier(k.cfg.URI)
	if _, err := m.do(); err != nil {
		return err
	}
	k.cfg.Log.Info("connections offered to replace dead ones", "device", path(k.cfg.Index), "connections", len(files))
	return nil
}
