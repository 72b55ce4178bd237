// This file measures a path's packet loss from the retransmissions of its connections.

package link

import (
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/internal/linux"
)

// Loss counts if it occurred in lossSeconds of the last lossWindow seconds. One outage or burst does not.
const (
	lossWindow  = 20
	lossSeconds = 8
)

// segments counts TCP segments with data. Like the kernel's counters, it wraps around.
type segments struct{ sent, lost uint32 }

// lossMeter sums the segments of a path's connections for each recent second.
type lossMeter struct {
	mu     sync.Mutex
	recent [lossWindow]lossSecond
}

type lossSecond struct {
	at         time.Duration // since boot
	sent, lost int64
}

// countLoss adds the segments since the last call to the connection's path. A retransmission
// that the peer reports as a duplicate was no loss.
func (c *Conn) countLoss(info *unix.TCPInfo) {
	total := segments{info.Data_segs_out, info.Total_retrans - info.Dsack_dups}
	if w := c.way.path; w != nil {
		w.loss.add(linux.SinceBoot(), int64(total.sent-c.counted.sent), int64(int32(total.lost-c.counted.lost)))
	}
	c.counted = total
}

func (m *lossMeter) add(now time.Duration, sent, lost int64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	s := &m.recent[now/time.Second%lossWindow]
	if at := now.Truncate(time.Second); s.at != at {
		*s = lossSecond{at: at}
	}
	s.sent += sent
	s.lost += lost
}

// percent returns the share of the recent segments that were lost, or 0 unless the loss persists.
func (m *lossMeter) percent(now time.Duration) int {
	m.mu.Lock()
	defer m.mu.Unlock()
	var sent, lost, seconds int64
	for _, s := range m.recent {
		if now-s.at < lossWindow*time.Second {
			sent, lost = sent+s.sent, lost+s.lost
			if s.lost > 0 {
				seconds++
			}
		}
	}
	if seconds < lossSeconds {
		return 0
	}
	return int(100 * max(lost, 0) / max(sent, 1))
}
