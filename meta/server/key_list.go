// This file synchronizes the node's key list with the state's, and implements the Join and
// ChangeKey RPCs.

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

// trustEvery is how often a node compares its key list with the state's.
const trustEvery = time.Second

// trustLooks is the number of local comparisons after which a leader also checks the other nodes'
// lists.
const trustLooks = 30

// keepTrust keeps two key lists equal: the state's, and the one that this node stores next to its
// directory and enforces. In a new cluster and after a restore the state's list is older, and the
// leader's own list wins.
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
		if t, lerr := s.serving(); lerr == nil && err == nil {
			if looks++; t != led || looks%trustLooks == 0 { // another node may have a newer list
				if err = s.newestTrust(); err == nil {
					led = t
					do, err = s.learnTrust()
				}
			}
			if do != nil {
				err = cmp.Or(err, s.propose(do))
			}
		}
		if s.cfg.Retries.Note(noteKeyList, err); err != nil {
			text = err.Error()
		}
		if text != "" && text != last && s.ctx.Err() == nil {
			s.log.Warn("cannot synchronize the key list", "err", text)
		}
		last = text
		select {
		case <-s.ctx.Done():
			return
		case <-tick.C:
		}
	}
}

// learnTrust applies the state's key list to this node, and returns the command that the leader
// should commit, if any.
func (s *Server) learnTrust() (do *pb.Housekeeping, err error) {
	var t *pb.Trust
	var due bool
	err = s.fsm.read(func(kv state.KV) {
		t, due = state.TrustOf(kv), state.KeysDue(kv, s.fsm.clock.today(s.cfg.boot()))
	})
	if err == nil {
		err = s.cfg.Keys.Update(t)
	}
	own := s.cfg.Keys.Trust()
	switch {
	case err != nil:
		return nil, err
	case own.GetNumber() > t.GetNumber():
		return &pb.Housekeeping{Adopt: own}, nil
	case due:
		return &pb.Housekeeping{CloseKeys: true}, nil
	}
	return nil, nil
}

// trustFirst commits the nodes' key list to the state if the state lacks it, as in a new cluster,
// so that a change is applied to that list.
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

// changeKeyList commits a change of the key list, which a new cluster may not have stored yet.
func (s *Server) changeKeyList(op *pb.Housekeeping) error {
	if _, err := s.serving(); err != nil {
		return err
	}
	if err := s.trustFirst(); err != nil {
		return err
	}
	return s.propose(op)
}

// newestTrust adopts the newest key list of any reachable node. After a restore that is newer than
// the backup's and perhaps than this node's, so keys that were revoked since the backup stay
// revoked.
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

// spreadWait limits the wait for metadata nodes to adopt a new key list.
const spreadWait = 2 * time.Second

// spreadTrust waits until every reachable metadata node enforces the new key list, because a newly
// admitted client may call any of them.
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
	return nil // the remaining nodes adopt it later
}

// expel revokes the keys of a removed node, unless another node has its name or this node no longer
// leads. In that case the client repeats its request to the new leader. It does not wait for the cluster
// to serve, which another lost node may prevent.
func (s *Server) expel(name string) error {
	t := s.cfg.Keys.Trust()
	_, err := s.lead()
	if t == nil || err != nil || named(s.servers(), name, "") != nil {
		return nil
	}
	used, err := s.formatInUse()
	if err != nil {
		return err
	}
	if used < state.TrustFormat { // the state cannot hold a key list yet
		if _, err := s.serving(); err != nil && s.leads() {
			return status.Errorf(status.Conflict, "metadata node %s is removed, but its key stays valid until the cluster serves (%v): then repeat `cairn meta remove %[1]s`", name, err)
		} else if err != nil {
			return err
		}
	}
	if err := s.newestTrust(); err != nil { // keepTrust asks the other nodes only while the cluster serves
		return err
	}
	if err := s.trustFirst(); err != nil {
		return err
	}
	return s.propose(&pb.Housekeeping{Expel: state.MetaKind + name})
}

// Join implements pb.MetaServer.
func (s *Server) Join(ctx context.Context, req *pb.JoinRequest) (*pb.JoinReply, error) {
	p := keyring.Caller(ctx)
	op := &pb.Join{Who: &pb.Identity{Name: req.Name, Key: p.Key[:]}}
	switch {
	case p.Is("local"): // identified by the kernel
		req = &pb.JoinRequest{Name: state.UserKind + access.Who(p, ""), Key: req.Key, Role: p.Role}
		if state.ValidKey(s.cfg.Keys.Trust(), req.Key).GetName() == req.Name { // each command of a member asks
			return s.joined(req.Name, req.Key)
		}
		if addr := s.leaderAPI(); !s.leads() && addr != "" {
			conn, err := s.dial(addr)
			if err != nil {
				return nil, err
			}
			return pb.NewMetaClient(conn).Join(ctx, req)
		}
		fallthrough
	case p.Is("meta") && p.Name != req.Name: // a node that repeats its own request vouches for nobody
		op.Who, op.Vouched = &pb.Identity{Name: req.Name, Key: req.Key, Role: req.Role}, true
	default:
		sum := sha256.Sum256(req.Secret)
		op.SecretSha256 = sum[:]
		if req.ApiToken {
			op.Who.Kind = state.TokenKey
		}
	}
	if err := s.join(ctx, op); err != nil {
		return &pb.JoinReply{Status: uint32(status.Of(err)), Detail: err.Error()}, nil
	}
	return s.joined(op.Who.Name, op.Who.Key)
}

// joined returns the reply for a key that is in the list.
func (s *Server) joined(name string, key []byte) (*pb.JoinReply, error) {
	t := s.cfg.Keys.Trust()
	rep := &pb.JoinReply{Trust: access.ListOf(keyring.Peer{Name: name, Role: state.ValidKey(t, key).GetRole()}, t)}
	for _, p := range s.members() {
		rep.Meta = append(rep.Meta, p.APIAddr)
	}
	return rep, s.fsm.read(func(kv state.KV) { rep.ClusterId = state.ClusterID(kv) })
}

func (s *Server) join(ctx context.Context, join *pb.Join) error {
	if len(join.Who.Key) != sha256.Size || bytes.Equal(join.Who.Key, make([]byte, sha256.Size)) {
		return status.Errorf(status.Permission, "joining requires a key")
	}
	if _, err := s.serving(); err != nil {
		return err
	}
	var kept bool
	var unknown error
	err := s.fsm.read(func(kv state.KV) { kept, unknown = state.TrustOf(kv) != nil, state.MayJoin(kv, join) })
	if err == nil && !kept && s.cfg.Keys.Trust() != nil {
		err = status.Errorf(status.Unavailable, "the key list of this new cluster is not stored yet: retry")
	}
	if err = cmp.Or(err, unknown); err != nil {
		return err
	}
	if err := s.checkNameFree(ctx, join.Who); err != nil {
		return err
	}
	if err := s.propose(&pb.Housekeeping{Join: join}); err != nil {
		return err
	}
	return s.spreadTrust(ctx)
}

// ChangeKey implements pb.MetaServer.
func (s *Server) ChangeKey(ctx context.Context, req *pb.ChangeKeyRequest) (*pb.ChangeKeyReply, error) {
	p := keyring.Caller(ctx)
	op := &pb.KeyChange{Name: p.Name, Add: req.Key, By: p.Key[:], ValidSeconds: req.ValidSeconds}
	if len(req.Key) == 0 {
		op.Keep = p.Key[:]
	}
	err := s.changeKeyList(&pb.Housekeeping{ChangeKey: op})
	if err == nil {
		err = s.spreadTrust(ctx)
	}
	if err != nil {
		return &pb.ChangeKeyReply{Status: uint32(status.Of(err)), Detail: err.Error()}, nil
	}
	return &pb.ChangeKeyReply{Trust: access.ListOf(p, s.cfg.Keys.Trust())}, nil
}

// completeTrust adds the keys of all machines to the first key list.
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
		return status.Errorf(status.Unavailable, "nothing was changed: %s has not reported a key yet. Machines report their keys when they start with "+
			"this release: upgrade and restart it, or remove it from the cluster", strings.Join(without, ", "))
	}
	return nil
}
