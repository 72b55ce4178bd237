// This file implements the calls of administrators and of other nodes.

package notifier

import (
	"context"
	"encoding/json"
	"sync"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/notify"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	exchangeWait = 2 * time.Second
	applyWait    = 3 * time.Second // for a follower to apply the change of a target
)

var errStarting = status.New(status.Unavailable, "the node is starting: run the command again")

func outcome(err error) (kind uint32, detail string) {
	if err == nil {
		return 0, ""
	}
	return uint32(status.Of(err)), err.Error()
}

// SealSecrets implements pb.NotifierServer.
func (n *Notifier) SealSecrets(ctx context.Context, req *pb.SealSecretsRequest) (*pb.SealSecretsReply, error) {
	rep := &pb.SealSecretsReply{Target: req.Target}
	rep.Status, rep.Detail = outcome(n.seal(ctx, req))
	return rep, nil
}

func (n *Notifier) seal(ctx context.Context, req *pb.SealSecretsRequest) error {
	if n.server.Load() == nil {
		return errStarting
	}
	if req.Target == nil {
		return status.Errorf(status.Invalid, "the request has no target")
	}
	if len(n.shared.keySet()) == 0 {
		n.shared.merge(keySet{newKey()}, nil, nil)
	}
	n.exchange(ctx)
	if err := n.shared.save(); err != nil {
		return status.Errorf(status.IO, "metadata node %s cannot save the key for the secrets (%w): free space on its disk, or repair it", n.cfg.Node, err)
	}
	return n.shared.keySet().seal(req.Target, secrets{string(req.Credential), string(req.Url)})
}

// TestTarget implements pb.NotifierServer.
func (n *Notifier) TestTarget(ctx context.Context, req *pb.TestTargetRequest) (*pb.TestTargetReply, error) {
	t, err := n.awaitTarget(ctx, req)
	if err == nil {
		err = n.deliver(ctx, t, notify.Message{Test: true, Time: time.Now().UTC().Truncate(time.Second), Changes: []notify.Change{}})
	}
	if err == nil {
		n.tested.Store(true)
		n.shared.merge(nil, notify.Ledger{t.Id: n.shared.record(t.Id).Tested()}, nil)
	}
	kind, detail := outcome(err)
	return &pb.TestTargetReply{Status: kind, Detail: detail}, nil
}

func (n *Notifier) awaitTarget(ctx context.Context, req *pb.TestTargetRequest) (*pb.NotifyTarget, error) {
	if n.server.Load() == nil {
		return nil, errStarting
	}
	ctx, cancel := context.WithTimeout(ctx, applyWait)
	defer cancel()
	for {
		for _, t := range n.readLocal().targets {
			if t.Name == req.Name && t.Id == req.Id && t.Revision >= req.Revision {
				return t, nil
			}
		}
		if linux.Sleep(ctx, applyWait/30) != nil {
			return nil, status.Errorf(status.Unavailable, "the node does not have the target's current settings yet: see `cairn meta ls`")
		}
	}
}

// Exchange implements pb.NotifierServer.
func (n *Notifier) Exchange(_ context.Context, theirs *pb.NotifierState) (*pb.NotifierState, error) {
	if err := n.adopt(theirs); err != nil {
		return nil, err
	}
	return n.shared.encode()
}

func (n *Notifier) adopt(theirs *pb.NotifierState) error {
	var ledger notify.Ledger
	if err := json.Unmarshal(theirs.Ledger, &ledger); err != nil {
		return status.Errorf(status.Invalid, "invalid record of notifications: %w", err)
	}
	n.shared.merge(theirs.Keys, ledger, n.local.Load().targets)
	return nil
}

// exchange merges the keys and the ledger with those of all nodes that respond. The others catch up in
// a later round.
func (n *Notifier) exchange(ctx context.Context) {
	if n.server.Load() == nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, exchangeWait)
	defer cancel()
	n.shared.merge(nil, nil, n.local.Load().targets)
	var wg sync.WaitGroup
	self := n.server.Load().NodeInfo()
	for _, m := range self.Members {
		if m.Id == self.Id {
			continue
		}
		wg.Go(func() {
			if err := n.exchangeWith(ctx, m.Addr); err != nil {
				n.cfg.Log.Debug("cannot exchange the record of notifications", "node", m.Name, "err", err)
			}
		})
	}
	wg.Wait()
}

func (n *Notifier) exchangeWith(ctx context.Context, addr string) error {
	ours, err := n.shared.encode()
	if err != nil {
		return err
	}
	peer, err := n.cfg.Meta.Notifier(addr)
	if err != nil {
		return err
	}
	theirs, err := peer.Exchange(ctx, ours)
	if err != nil {
		return err
	}
	return n.adopt(theirs)
}
