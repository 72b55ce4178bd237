package server

import (
	"context"
	"math"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/meta/access"
	"github.com/cairnstore/cairn/meta/leader"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/linux"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// The ways in, in this order: Do (check → prepare → commit → finish), Renew, Node.
// Reads are in query.go.

const (
	maxCommand      = 1 << 20  // encoded; raft's log and Badger's values take more
	freeReserve     = 64 << 20 // below it only what keeps volumes running is taken
	freeLastReserve = 16 << 20 // below it nothing (diskspace.go)
)

// Do implements pb.MetaServer.
func (s *Server) Do(ctx context.Context, cmd *pb.Command) (*pb.Result, error) {
	who := keyring.Caller(ctx)
	cmd.Who, cmd.Owner = access.Who(who, cmd.Who), access.Owner(who)
	keyring.NoteClaim(ctx, cmd.Who)
	if access.TenantOf(who) != "" {
		access.AliasesOf(s.cfg.Keys.Trust()).Show(cmd)
	}
	res, err := s.do(ctx, cmd)
	s.counters.commands.Add(1)
	if err != nil || res.Status != 0 {
		s.counters.refused.Add(1)
	}
	if err != nil {
		kind := status.Of(err)
		res = &pb.Result{Status: uint32(kind), Detail: err.Error(), Refused: kind != status.Unknown}
		if kind == status.Unavailable {
			res.Leader = s.leaderAPI()
		}
	}
	if tenant := access.TenantOf(who); tenant != "" {
		state.TheirResult(tenant, res)
		access.AliasesOf(s.cfg.Keys.Trust()).Hide(res)
	}
	return res, nil
}

// do returns what the state machine said, or an error: Unknown if the command
// may have been done, any other kind if it was not and has used no number.
func (s *Server) do(ctx context.Context, cmd *pb.Command) (*pb.Result, error) {
	t, err := s.lead()
	if err != nil {
		return nil, err
	}
	if n := proto.Size(cmd); n > maxCommand {
		return nil, status.Errorf(status.TooBig, "a metadata command of %d bytes is over the limit of %d: split it", n, maxCommand)
	}
	if err := s.checkFree(cmd); err != nil {
		return nil, err
	}
	if err := s.checkFormat(cmd); err != nil {
		return nil, err
	}
	if err := s.narrow(access.TenantOf(keyring.Caller(ctx)), t, cmd); err != nil {
		return nil, err
	}
	if err := s.keepToOwn(ctx, t, cmd); err != nil {
		return nil, err
	}
	if err := s.checkLive(t, cmd); err != nil {
		return nil, err
	}
	if op := cmd.GetCreateVolume(); op != nil && op.Replicas == 0 {
		if err := s.grownUp(t); err != nil {
			return nil, err
		}
	}
	if cmd.GetChangeTrust() != nil && s.cfg.Keys != nil {
		if err := s.trustFirst(); err != nil {
			return nil, err
		}
	}
	if cmd.GetMakeToken() != nil && s.cfg.Keys.Trust() != nil {
		if err := s.trustBeforeTokens(); err != nil {
			return nil, err
		}
	}
	p, err := t.Prepare(cmd, linux.SinceBoot())
	if err == nil {
		err = s.prepare(ctx, cmd, p)
	}
	if err != nil {
		return nil, err
	}
	res, err := s.stampAndCommit(cmd)
	if err != nil || res.Status != 0 {
		return res, err
	}
	switch cmd.Op.(type) {
	case *pb.Command_BindVm, *pb.Command_PutVm, *pb.Command_DeleteVm, *pb.Command_SetPlacement, *pb.Command_RegisterHost:
		s.kickQueue()
	case *pb.Command_ChangeTrust:
		if access.ClosesOwn(keyring.Caller(ctx), cmd) { // no answer reaches him for long
			return res, nil
		}
		if err := s.spreadTrust(ctx); err != nil {
			return nil, err
		}
	}
	return res, s.finish(ctx, t, cmd, p, res)
}

// stampAndCommit puts a command into the log at this node's time.
func (s *Server) stampAndCommit(cmd *pb.Command) (*pb.Result, error) {
	s.fsm.clock.stamp(cmd, s.cfg.clock(), s.cfg.boot())
	b, err := proto.Marshal(cmd)
	if err != nil {
		return nil, status.Errorf(status.Invalid, "a metadata command that cannot be encoded: %w", err)
	}
	return s.commit(b)
}

// checkFree keeps room on the disk. Exclusions, detaches and deletions go on
// longer: without them guests stand still, or nothing gets better.
func (s *Server) checkFree(cmd *pb.Command) error {
	free, err := s.cfg.free(s.cfg.Dir)
	if err != nil {
		return status.Errorf(status.IO, "the metadata leader cannot see its free space: %w", err)
	}
	where := "the metadata leader " + nameOf(s.id)
	if others := s.quorumFree.Load(); others < free { // a commit needs room on a majority
		free, where = others, "a majority of the metadata nodes"
	}
	reserve := uint64(freeReserve)
	switch cmd.Op.(type) {
	case nil, *pb.Command_Housekeeping, *pb.Command_PurgeVolume, *pb.Command_DroppedCopies, *pb.Command_ChangeMembers, *pb.Command_Detach, *pb.Command_DeleteVolume, *pb.Command_OpenSession:
		reserve = freeLastReserve
	}
	if free < reserve {
		return status.Errorf(status.NoSpace, "%s has %d MiB left on the disk of its metadata and keeps %d free: make room there", where, free>>20, reserve>>20)
	}
	return nil
}

// peerFree notes the most that a majority has free.
func (s *Server) peerFree(replies []*pb.NodeReply) {
	var free []uint64
	for _, r := range replies {
		if r.Role == "voter" {
			free = append(free, r.FreeBytes)
		}
	}
	slices.Sort(free)
	if n := len(free); n > 0 && free[n-1-n/2] > 0 { // 0: a node did not answer, or cannot tell
		s.quorumFree.Store(free[n-1-n/2])
	} else {
		s.quorumFree.Store(math.MaxUint64)
	}
}

// prepare waits until a command may go into the log, and sees to it that its answer can
// be sent.
func (s *Server) prepare(ctx context.Context, cmd *pb.Command, p leader.Prepared) error {
	switch op := cmd.Op.(type) {
	case *pb.Command_ChangeTrust:
		return s.completeTrust(ctx, op.ChangeTrust)
	case *pb.Command_RegisterHost: // the secret is nobody's who reads the log
		used, err := s.formatInUse()
		if used >= state.TrustFormat {
			op.RegisterHost.JoinToken = state.HashedToken(op.RegisterHost.JoinToken)
		}
		return err
	case *pb.Command_Attach:
		if n := mapBytes(p.Volume); !op.Attach.MapApart && n > uint64(s.cfg.reply) {
			return status.Errorf(status.TooBig, "volume %s has %d chunks, whose map of about %d MiB is longer than the %d MiB that the program of host %s can be given at once: use a newer one there", p.Volume.Name, p.Volume.ChunkCount, n>>20, s.cfg.reply>>20, op.Attach.Host)
		}
	case *pb.Command_HandOver: // who hands over a volume has no use for a map that does not fit
		return s.fsm.read(func(kv state.KV) {
			op.HandOver.MapApart = op.HandOver.MapApart || mapBytes(state.VolumeByID(kv, op.HandOver.VolumeId)) > uint64(s.cfg.reply)
		})
	case *pb.Command_Detach:
		if err := s.waitUntil(ctx, p.After); err != nil {
			return status.Errorf(status.Unavailable, "volume %s is not detached: an older lease is not over (%w): ask again", p.Volume.Name, err)
		}
	}
	return nil
}

// mapBytes is about how long a volume's chunk map is in one answer.
func mapBytes(v *pb.Volume) uint64 {
	const chunk, copyOf = 13, 18 // bytes
	return v.GetChunkCount() * (chunk + copyOf*uint64(v.GetReplicas()))
}

// finish holds the answer to a committed attach back until no read of an older epoch can
// still be served. The term must be the one in which the leases were counted; otherwise
// the caller asks the new leader again, who finds the attach done and waits by its own
// knowledge.
func (s *Server) finish(ctx context.Context, t *term, cmd *pb.Command, p leader.Prepared, res *pb.Result) error {
	if cmd.GetAttach() == nil {
		t.Committed(cmd, p, res, linux.SinceBoot())
		return nil
	}
	if now, err := s.lead(); err != nil || now != t {
		return status.Errorf(status.Unknown, "volume %s is attached, but the metadata leader changed before older leases were known to be over: ask again", res.Volume.Name)
	}
	if err := s.waitUntil(ctx, t.Committed(cmd, p, res, linux.SinceBoot())); err != nil {
		return status.Errorf(status.Unknown, "volume %s is attached, but an older lease is not over (%w): ask again", res.Volume.Name, err)
	}
	return s.grantAttach(res)
}

// Renew implements pb.MetaServer.
func (s *Server) Renew(_ context.Context, req *pb.RenewRequest) (*pb.RenewReply, error) {
	rep, err := s.renew(req)
	s.counters.renewals.Add(1)
	if err != nil {
		rep = &pb.RenewReply{Status: uint32(status.Of(err)), Detail: err.Error(), Leader: s.leaderAPI()}
	}
	rep.Trust = keyring.Newer(s.cfg.Keys.Trust(), req.Trust)
	return rep, nil
}

// renew takes the time, then verifies the leadership, then has the leases renewed: a
// later leader is elected after that time, and waits a lease from there.
func (s *Server) renew(req *pb.RenewRequest) (*pb.RenewReply, error) {
	now := linux.SinceBoot() // not before the host sent the request
	t, err := s.lead()
	if err != nil {
		return nil, err
	}
	if req.Stopping { // that is all such a host is told
		return &pb.RenewReply{Stopping: t.Stops(req.Host, now)}, nil
	}
	if err := s.still(t); err != nil {
		return nil, err
	}
	rep, err := t.Renew(req, now)
	if err != nil {
		return nil, err
	}
	for _, p := range s.members() {
		rep.Meta = append(rep.Meta, p.APIAddr)
	}
	if len(req.LostStores) > 0 {
		if err := s.fsm.read(func(kv state.KV) { rep.Located = state.Locate(kv, req.LostStores) }); err != nil {
			return nil, err
		}
	}
	return rep, s.grantLeases(req, rep)
}
