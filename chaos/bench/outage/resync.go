// This file measures the traffic of an interrupted resync.

package outage

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"

	"github.com/cairnstore/cairn/chaos/check"
)

const (
	missedBytes = 1 << 30
	pieceBytes  = 1 << 20
	// killAtBytes is how much a resync has sent when one side is killed.
	killAtBytes = 256 << 20
)

// rejoin writes while a replica is offline, then kills the replica and later the gateway during the
// resync. Data already sent must not be sent again. The few MiB sent between the last poll and a
// kill are not counted.
func rejoin(ctx context.Context, l *lab) error {
	load, uri, err := l.volume(ctx, volumeName, 3, check.Config{Conns: 2, Depth: 4, Rate: 500})
	if err != nil {
		return err
	}
	for round := range l.rounds {
		if err := l.WaitInSync(ctx, volumeName); err != nil {
			return err
		}
		away := l.victim(round)
		if err := errors.Join(l.Hold(away), l.Kill(away)); err != nil {
			return err
		}
		if err := fillUp(ctx, uri, l.cfg.Seed+uint64(round)); err != nil {
			return err
		}
		if err := l.Release(away); err != nil {
			return err
		}
		l.begin(ctx, load)
		var sent uint64
		for _, node := range []string{away, gateway} {
			n, err := l.joined(ctx, away, killAtBytes)
			if err != nil {
				return err
			}
			sent += n
			l.talk(round, "%d MiB sent when %s is killed", n>>20, node)
			if err := l.interrupt(ctx, node, away); err != nil {
				return err
			}
		}
		n, err := l.joined(ctx, away, 0)
		if err != nil {
			return err
		}
		if err := l.stop(); err != nil {
			return err
		}
		l.add(round, float64(sent+n)/(1<<20))
	}
	return nil
}

// interrupt kills one side of the resync, waits until the other side has abandoned it too, and lets
// the killed process restart.
func (l *lab) interrupt(ctx context.Context, node, away string) error {
	before, err := l.ShowVolume(ctx, volumeName)
	if err != nil {
		return err
	}
	if err := errors.Join(l.Hold(node), l.Kill(node)); err != nil {
		return err
	}
	if node == gateway { // a new gateway has a new epoch
		if err := l.Release(node); err != nil {
			return err
		}
	}
	wait, cancel := context.WithTimeout(ctx, settleMaxFor)
	defer cancel()
	err = l.Await(wait, "the resync of "+away+" has ended", func(ctx context.Context) (bool, string, error) {
		v, err := l.ShowVolume(ctx, volumeName)
		if err != nil || node == gateway {
			return err == nil && v.Epoch > before.Epoch, fmt.Sprintf("%+v", v), err
		}
		for _, m := range v.Members {
			if m.Host == away {
				return m.State != "in-sync" && m.State != "joining", fmt.Sprintf("%+v", v), nil
			}
		}
		return false, fmt.Sprintf("%+v", v), nil
	})
	return errors.Join(err, l.Release(node))
}

// joined waits until the host's resync has sent untilBytes, or has finished if that is 0. It
// returns the bytes sent.
func (l *lab) joined(ctx context.Context, host string, untilBytes uint64) (sent uint64, err error) {
	ctx, cancel := context.WithTimeout(ctx, settleMaxFor)
	defer cancel()
	var seen uint64
	err = l.Await(ctx, host+" resyncs", func(ctx context.Context) (bool, string, error) {
		v, err := l.ShowVolume(ctx, volumeName)
		if err != nil {
			return false, "", err
		}
		for _, m := range v.Members {
			if m.Host == host && (m.State == "joining" || m.State == "in-sync") {
				seen = max(seen, m.JoinedBytes)
				done := m.State == "in-sync" && m.InSync
				return done && seen > 0 || untilBytes > 0 && seen >= untilBytes, fmt.Sprintf("%+v", v), nil
			}
		}
		return false, fmt.Sprintf("%+v", v), nil
	})
	return seen, err
}

// fillUp writes missedBytes of random data after the load's area.
func fillUp(ctx context.Context, uri string, seed uint64) (err error) {
	dev, err := check.NBD(uri, nil)(ctx)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, dev.Close()) }()
	rng := rand.New(rand.NewPCG(seed, 0))
	p := make([]byte, pieceBytes)
	for at := int64(0); at < missedBytes; at += pieceBytes {
		for i := 0; i < len(p); i += 8 {
			binary.LittleEndian.PutUint64(p[i:], rng.Uint64())
		}
		if _, err := dev.WriteAt(p, volumeBytes/2+at); err != nil {
			return err
		}
	}
	return dev.Flush()
}
