// This file contains the outages of a single replica.

package outage

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/internal/linux"
)

func killReplica(ctx context.Context, l *lab) error {
	return l.stalls(ctx, func(round int) error { return l.Kill(l.victim(round)) })
}

func killReplicaAndLeader(ctx context.Context, l *lab) error {
	return l.stalls(ctx, func(round int) error {
		leader, err := l.MetaLeader()
		if err != nil {
			return err
		}
		return l.KillAtOnce(l.victim(round), leader)
	})
}

// silentFor is how long a replica is unresponsive: well beyond any timeout.
const silentFor = 4 * time.Second

func stopReplica(ctx context.Context, l *lab) error {
	return l.stalls(ctx, func(round int) error { return l.Pause(l.victim(round), silentFor) })
}

// cutReplica silently drops all packets to and from the replica's data port. Its process keeps
// running.
func cutReplica(ctx context.Context, l *lab) error {
	hosts, err := l.Hosts(ctx)
	if err != nil {
		return err
	}
	return l.stalls(ctx, func(round int) error {
		name := l.victim(round)
		for _, h := range hosts {
			if h.Name == name {
				return cut(ctx, h.DataAddr)
			}
		}
		return fmt.Errorf("%s is not a host of the cluster", name)
	})
}

// cut drops the packets from and to an address for silentFor, in this process's network namespace.
func cut(ctx context.Context, addr string) (err error) {
	_, port, err := net.SplitHostPort(strings.Split(addr, ",")[0])
	if err != nil {
		return fmt.Errorf("the host's data address %q: %w", addr, err)
	}
	rules := fmt.Sprintf(`table inet cairn_outage { chain cut { type filter hook input priority 0;
		tcp dport %s drop; tcp sport %s drop; }; }`, port, port)
	if err := machines.Nft(rules); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, machines.Nft("delete table inet cairn_outage")) }()
	return linux.Sleep(ctx, silentFor)
}
