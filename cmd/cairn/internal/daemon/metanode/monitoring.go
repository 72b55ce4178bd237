// This file connects the notifier to the node, and adds to the node's status what the server does not know.

package metanode

import (
	"context"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/notifier"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/internal/retry"
	"github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/proto/pb"
)

const (
	leaderWait       = 3 * time.Second // before a status reports that the quorum is lost
	certificateEvery = 30 * time.Second
)

// newNotifier sets m.notifier, and returns the function that runs it.
func (m *Node) newNotifier() (run func(context.Context)) {
	meta := client.New(client.Config{Addrs: m.Cfg.APIs(), Who: m.Cfg.ID, Keys: m.keys, GiveUp: leaderWait})
	s := &admin.Session{Meta: meta, Conns: &admin.ConnPool{Meta: meta}, Who: m.Cfg.ID, Say: func(string, ...any) {}}
	m.notifier = notifier.New(notifier.Config{Node: m.Cfg.ID, Dir: m.keys.Dir(), Meta: meta, Status: clusterops.Cluster(s).Status, Log: m.log})
	return func(ctx context.Context) {
		m.notifier.Run(ctx)
		s.Conns.Close()
		if err := meta.Close(); err != nil {
			m.log.Warn("cannot close the notifier's connections", "err", err)
		}
	}
}

func (m *Node) describe(rep *pb.NodeReply) {
	rep.Deliveries, rep.MetricsAddr, rep.CertificateUntilUnixNs = m.notifier.Deliveries(), m.Cfg.Metrics, m.certificateUntil.Load()
}

// watchCertificate follows the expiry of the configured HTTPS certificate until ctx ends.
func (m *Node) watchCertificate(ctx context.Context) {
	if m.Cfg.HTTP == "" || m.Cfg.HTTPCert == "" {
		return
	}
	for ok := true; ok; ok = linux.Sleep(ctx, certificateEvery) == nil {
		pair, err := m.Cfg.KeyPair(m.Cfg.HTTPCert, m.Cfg.HTTPKey)
		if m.retries.Note(retry.Work{Kind: "console-certificate"}, err); err != nil {
			m.log.Warn("cannot load the console's certificate, so an earlier one stays in use", "err", err)
		} else if pair.Leaf != nil {
			m.certificateUntil.Store(int64(pair.Leaf.NotAfter.Sub(time.Unix(0, 0)))) // unlike UnixNano, this saturates
		}
	}
}
