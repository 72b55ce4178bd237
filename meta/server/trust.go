package server

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/meta/access"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// trustEvery is how often a node compares its list of keys with the state's.
const trustEvery = time.Second

// trustLooks is how many looks of a leader at its own list there are to one at the others'.
const trustLooks = 30

// keepTrust keeps the two lists of keys the same: the state's, and the one this node has
// beside its directory and goes by. The state's is older in a new cluster and after a
// restore: then the leader's own counts.
func (s *Server) keepTrust() {
	if s.cfg.Keys == nil {
		return
	}
	tick := time.NewTicker(trustEvery)
	defer tick.Stop()
	last, led, looks := "", (*term)(nil), 0
	for {
		text := ""
		do, err := s.learnTrust()
		if t, lerr := s.lead(); lerr == nil && err == nil {
			if looks++; t != led || looks%trustLooks == 0 { // another node may have a newer one
				if err = s.newestTrust(); err == nil {
					led = t
					do, err = s.learnTrust()
				}
			}
			if do != nil {
				err = cmp.Or(err, s.propose(do))
			}
		}
		if err != nil {
			text = err.Error()
		}
		if text != "" && text != last && s.ctx.Err() == nil {
			s.log.Warn("the list of keys is not kept", "err", text)
		}
		last = text
		select {
		case <-s.ctx.Done():
			return
		case <-tick.C:
		}
	}
}

// learnTrust makes this node go by the state's list, and returns what else there is to do.
func (s *Server) learnTrust() (do *pb.Housekeeping, err error) {
	var t *pb.Trust
	var used uint32
	var due bool
	err = s.fsm.read(func(kv state.KV) {
		t, used, due = state.TrustOf(kv), state.FormatOf(kv), state.KeysDue(kv, s.fsm.clock.today(s.cfg.boot()))
	})
	if err == nil {
		err = s.cfg.Keys.Update(t)
	}
	own := s.cfg.Keys.Trust()
	switch {
	case err != nil || used < state.TrustFormat: // later, when all nodes know lists
		return nil, err
	case own.GetNumber() > t.GetNumber():
		return &pb.Housekeeping{Adopt: own}, nil
	case due:
		return &pb.Housekeeping{CloseKeys: true}, nil
	}
	return nil, nil
}

// trustFirst puts the list that the nodes have into the state, where it is not yet in a
// cluster that has just begun: a change is one of that list.
func (s *Server) trustFirst() error {
	do, err := s.learnTrust()
	if err != nil || do.GetAdopt() == nil {
		return err
	}
	if err = s.newestTrust(); err == nil {
		do, err = s.learnTrust()
	}
	if err != nil || do.GetAdopt() == nil {
		return err
	}
	return s.propose(do)
}

// trustBeforeTokens puts a new cluster's list into the state before its first join token. From
// that token on, a host that the state's list does not name needs one.
func (s *Server) trustBeforeTokens() error {
	var listed bool
	look := func(kv state.KV) { listed = state.TrustOf(kv) != nil }
	if err := s.fsm.read(look); err != nil || listed {
		return err
	}
	if err := cmp.Or(s.raiseFormat(), s.trustFirst(), s.fsm.read(look)); err != nil || listed {
		return err
	}
	return status.Errorf(status.Unavailable, "the cluster has just begun, and not all of its metadata nodes have started: retry")
}

// newestTrust takes over the highest list that a node has which answers. After a restore
// that is not the backup's, and perhaps not this node's: who was removed since stays out.
func (s *Server) newestTrust() error {
	for _, n := range s.nodes(s.ctx) {
		asks := s.cfg.Keys.Asks()
		if n.Trust < asks {
			continue
		}
		conn, err := s.dial(n.Addr)
		if err != nil {
			return err
		}
		ctx, cancel := context.WithTimeout(s.ctx, askTimeout)
		rep, err := pb.NewMetaClient(conn).Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Tokens{Tokens: true}, Trust: asks})
		cancel()
		if err == nil {
			err = s.cfg.Keys.Update(rep.Trust)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// spreadWait bounds the wait for metadata nodes that do not take over a list.
const spreadWait = 2 * time.Second

// spreadTrust waits until a new list counts at every metadata node that answers: whoever
// has just got a place may ask any of them.
func (s *Server) spreadTrust(ctx context.Context) error {
	if _, err := s.learnTrust(); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, spreadWait)
	defer cancel()
	for number := s.cfg.Keys.Number(); ctx.Err() == nil; {
		if !slices.ContainsFunc(s.nodes(ctx), func(n *pb.NodeReply) bool { return n.State != "unreachable" && n.Trust < number }) {
			return nil
		}
		select {
		case <-time.After(learnPoll):
		case <-ctx.Done():
		}
	}
	return nil // they learn it when they can
}

// expel closes the keys of a node that has left, if no other has its name and this one
// still leads: another leader is told by `cairn meta remove`, asked again.
func (s *Server) expel(name string) error {
	t := s.cfg.Keys.Trust()
	_, err := s.lead()
	if t == nil || err != nil || named(s.servers(), name, "") != nil {
		return nil
	}
	return s.propose(&pb.Housekeeping{Expel: state.MetaKind + name})
}

// Join implements pb.MetaServer.
func (s *Server) Join(ctx context.Context, req *pb.JoinRequest) (*pb.JoinReply, error) {
	p := keyring.Caller(ctx)
	op := &pb.Join{Who: &pb.Identity{Name: req.Name, Key: p.Key[:]}}
	switch {
	case p.Is("local"): // the kernel says who he is
		req = &pb.JoinRequest{Name: state.UserKind + access.Who(p, ""), Key: req.Key, Role: p.Role}
		if addr := s.leaderAPI(); !s.leads() && addr != "" {
			conn, err := s.dial(addr)
			if err != nil {
				return nil, err
			}
			return pb.NewMetaClient(conn).Join(ctx, req)
		}
		fallthrough
	case p.Is("meta"):
		op.Who, op.Vouched = &pb.Identity{Name: req.Name, Key: req.Key, Role: req.Role}, true
	default:
		sum := sha256.Sum256(req.Secret)
		op.SecretSha256 = sum[:]
	}
	if err := s.join(ctx, op); err != nil {
		return &pb.JoinReply{Status: uint32(status.Of(err)), Detail: err.Error()}, nil
	}
	rep := &pb.JoinReply{Trust: access.ListFor(access.TenantOf(keyring.Peer{Name: req.Name}), s.cfg.Keys.Trust())}
	for _, p := range s.members() {
		rep.Meta = append(rep.Meta, p.APIAddr)
	}
	return rep, s.fsm.read(func(kv state.KV) { rep.ClusterId = state.ClusterID(kv) })
}

func (s *Server) join(ctx context.Context, join *pb.Join) error {
	if len(join.Who.Key) != sha256.Size || bytes.Equal(join.Who.Key, make([]byte, sha256.Size)) {
		return status.Errorf(status.Permission, "nobody joins without a key")
	}
	if _, err := s.lead(); err != nil {
		return err
	}
	var kept bool
	var unknown error
	err := s.fsm.read(func(kv state.KV) { kept, unknown = state.TrustOf(kv) != nil, state.MayJoin(kv, join) })
	if err == nil && !kept && s.cfg.Keys.Trust() != nil {
		err = status.Errorf(status.Unavailable, "the list of keys of this new cluster is not in its state yet: ask again")
	}
	if err = cmp.Or(err, unknown); err != nil {
		return err
	}
	op := housekeepingOf(&pb.Housekeeping{Join: join})
	if err := s.checkFormat(op); err != nil {
		return err
	}
	if err := s.propose(op.GetHousekeeping()); err != nil {
		return err
	}
	return s.spreadTrust(ctx)
}

// ChangeKey implements pb.MetaServer.
func (s *Server) ChangeKey(ctx context.Context, req *pb.ChangeKeyRequest) (*pb.ChangeKeyReply, error) {
	p := keyring.Caller(ctx)
	op := &pb.KeyChange{Name: p.Name, Add: req.Key, By: p.Key[:]}
	if len(req.Key) == 0 {
		op.Keep = p.Key[:]
	}
	_, err := s.lead()
	if err == nil {
		err = s.propose(&pb.Housekeeping{ChangeKey: op})
	}
	if err == nil {
		err = s.spreadTrust(ctx)
	}
	if err != nil {
		return &pb.ChangeKeyReply{Status: uint32(status.Of(err)), Detail: err.Error()}, nil
	}
	return &pb.ChangeKeyReply{Trust: s.cfg.Keys.Trust()}, nil
}

// completeTrust puts the keys of all machines into the first list.
func (s *Server) completeTrust(ctx context.Context, op *pb.ChangeTrust) error {
	var t *pb.Trust
	var hosts []*pb.Host
	if err := s.fsm.read(func(kv state.KV) { t, hosts = state.TrustOf(kv), state.Hosts(kv) }); err != nil || t != nil {
		return err
	}
	var without []string
	add := func(name string, key []byte) {
		if len(key) == 0 {
			without = append(without, name)
		}
		op.Add = append(op.Add, &pb.Identity{Name: name, Key: key})
	}
	for _, n := range s.nodes(ctx) {
		add(keyring.AnyMeta+n.Name, n.Key)
	}
	for _, h := range hosts {
		add(keyring.HostName(h.Name), h.Key)
	}
	if len(without) > 0 {
		return status.Errorf(status.Unavailable, "nothing was changed: %s told no key yet. Each tells its own when it starts with this release: upgrade and restart it, or remove it from the cluster", strings.Join(without, ", "))
	}
	return nil
}
