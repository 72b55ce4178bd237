package server

import (
	"context"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/access"
	"github.com/cairnstore/cairn/meta/audit"
	"github.com/cairnstore/cairn/meta/leader"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/reason"
	"github.com/cairnstore/cairn/proto/status"
)

// This file implements the RPCs Do (check → prepare → commit → finish) and Renew. Reads are
// in query.go.

// Encoded sizes of commands.
const (
	maxCommand   = 1 << 20  // raft's log and Badger's values allow more
	largeCommand = 16 << 10 // a larger one must pass checkLarge
)

// Do implements pb.MetaServer.
func (s *Server) Do(ctx context.Context, cmd *pb.Command) (*pb.Result, error) {
	who := keyring.Caller(ctx)
	cmd.Who, cmd.Owner = access.Who(who, cmd.Who), access.Owner(who)
	cmd.ForUser = audit.StatedUser(ctx)
	keyring.NoteClaim(ctx, cmd.Who)
	if cmd.GetOpenSession() != nil && access.EarlierRelease(ctx) {
		s.noteStartingHost(cmd.Who)
	}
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
		res = &pb.Result{Status: uint32(kind), Detail: err.Error(), Reason: reason.Attached(err), Refused: kind != status.Unknown}
		if kind == status.Unavailable {
			res.Leader = s.leaderAPI()
		}
	}
	audit.NoteResult(ctx, res)
	res.Events = nil
	if tenant := access.TenantOf(who); tenant != "" {
		state.TheirResult(tenant, res)
		access.AliasesOf(s.cfg.Keys.Trust()).Hide(res)
	}
	if cmd.Task == nil {
		access.HideArguments(who, res.Task)
	}
	s.hideFromTask(cmd.Task, res)
	return res, nil
}

// do returns the state machine's result, or an error. The error is Unknown if the command may have
// been applied. Any other kind means that it was not applied and has not used its sequence number.
func (s *Server) do(ctx context.Context, cmd *pb.Command) (*pb.Result, error) {
	t, err := s.serving()
	if err != nil {
		return nil, err
	}
	size := proto.Size(cmd)
	if size > maxCommand {
		return nil, status.Errorf(status.TooBig, "a metadata command of %d bytes is over the limit of %d: split it", size, maxCommand)
	}
	if err := s.checkFree(cmd); err != nil {
		return nil, err
	}
	if err := s.checkFormat(cmd); err != nil {
		return nil, err
	}
	if err := s.checkClient(ctx, cmd); err != nil {
		return nil, err
	}
	if err := s.authorizeCredential(ctx, cmd); err != nil {
		return nil, err
	}
	if err := s.authorize(ctx, t, cmd); err != nil {
		return nil, err
	}
	if err := s.checkLive(t, cmd); err != nil {
		return nil, err
	}
	// From its first join token on, a cluster asks for a token from every host that the state does not list.
	if (changesKeyList(cmd) || cmd.GetMakeToken() != nil) && s.cfg.Keys != nil {
		if err := s.trustFirst(); err != nil {
			return nil, err
		}
	}
	p, err := t.Prepare(cmd, linux.SinceBoot())
	if err == nil {
		err = s.prepare(ctx, cmd, p)
	}
	if err == nil && size > largeCommand {
		err = s.checkLarge(t, cmd)
	}
	if err != nil {
		return nil, err
	}
	last := changesKeyList(cmd) && s.endsCaller(keyring.Caller(ctx), cmd)
	from := s.hostOfMachine(cmd)
	res, err := s.stampAndCommit(cmd)
	if err != nil || res.Status != 0 {
		return res, err
	}
	if from != "" && !state.HasMachine(res.Vm, from) { // a machine that is left there no longer counts against any quota
		go s.notifyHost(from)
	}
	switch cmd.Op.(type) {
	case *pb.Command_OpenSession:
		res.FormatInUse, _ = s.formatInUse() // if it is 0, the client asks when it needs to know
	case *pb.Command_BindVm, *pb.Command_PutVm, *pb.Command_DeleteVm, *pb.Command_SetPlacement, *pb.Command_RegisterHost:
		s.kickQueue()
	case *pb.Command_ChangeTrust, *pb.Command_SetRole, *pb.Command_RevokeKey, *pb.Command_SignOn:
		if last { // the caller's connection is about to be closed, so the reply cannot wait
			return res, nil
		}
		if err := s.spreadTrust(ctx); err != nil {
			return nil, err
		}
	}
	return res, s.finish(ctx, t, cmd, p, res)
}

// checkLarge keeps a large command out of the log if the state machine would refuse it, or if the
// log is growing faster than it is trimmed. It applies the command to a scratch copy of the state,
// which is a linearizable read.
func (s *Server) checkLarge(t *term, cmd *pb.Command) error {
	if s.logOverfull() {
		return status.Errorf(status.Unavailable, "the metadata leader accepts no large commands until it has trimmed its log: retry")
	}
	if err := s.verifyTerm(t); err != nil {
		return err
	}
	trial := proto.CloneOf(cmd)
	s.fsm.clock.stamp(trial, s.cfg.clock(), s.cfg.boot())
	var res *pb.Result
	if err := s.fsm.read(func(kv state.KV) { res = state.Apply(state.NewOverlay(kv), trial) }); err != nil {
		return err
	}
	return reason.FromReply(res)
}

// hostOfMachine returns the host that runs the VM which a command binds or redefines, or "".
func (s *Server) hostOfMachine(cmd *pb.Command) (host string) {
	name := cmd.GetBindVm().GetVm() + cmd.GetPutVm().GetVm().GetName()
	if name == "" {
		return ""
	}
	_ = s.fsm.read(func(kv state.KV) { // if the state cannot be read, the commit fails too
		if vm := state.VMByName(kv, name); state.HasMachine(vm, vm.GetHost()) {
			host = vm.Host
		}
	})
	return host
}

// stampAndCommit stamps a command with this node's time and commits it to the log.
func (s *Server) stampAndCommit(cmd *pb.Command) (*pb.Result, error) {
	s.fsm.clock.stamp(cmd, s.cfg.clock(), s.cfg.boot())
	b, err := proto.MarshalOptions{Deterministic: true}.Marshal(cmd) // older nodes store unknown maps in this order
	if err != nil {
		return nil, status.Errorf(status.Invalid, "cannot encode the metadata command: %w", err)
	}
	res, err := s.commit(b)
	if err == nil {
		s.tasksChanged(cmd, res)
	}
	return res, err
}

// prepare waits until a command may be committed, and completes or refuses it.
func (s *Server) prepare(ctx context.Context, cmd *pb.Command, p leader.Prepared) error {
	switch op := cmd.Op.(type) {
	case *pb.Command_ChangeTrust:
		return s.completeTrust(ctx, op.ChangeTrust)
	case *pb.Command_RegisterHost: // keep the secret from readers of the log
		op.RegisterHost.JoinToken = state.HashedToken(op.RegisterHost.JoinToken)
		return state.CheckHostRelease(op.RegisterHost.GetHost())
	case *pb.Command_Detach:
		if err := s.waitUntil(ctx, p.After); err != nil {
			return status.Errorf(status.Unavailable, "volume %s is not detached: an older lease has not expired (%w): retry", p.Volume.Name, err)
		}
	}
	return nil
}

// finish delays the reply to a committed attach until no read of an older epoch can still be
// served. That requires the same term in which the leases were tracked. Otherwise the caller
// retries with the new leader, which finds the attach applied and waits according to its own lease
// table.
func (s *Server) finish(ctx context.Context, t *term, cmd *pb.Command, p leader.Prepared, res *pb.Result) error {
	if cmd.GetAttach() == nil {
		t.Committed(cmd, p, res, linux.SinceBoot())
		return nil
	}
	if now, err := s.lead(); err != nil || now != t {
		return status.Errorf(status.Unknown, "volume %s is attached, but the metadata leader changed before older leases were known to have expired: retry", res.Volume.Name)
	}
	if err := s.waitUntil(ctx, t.Committed(cmd, p, res, linux.SinceBoot())); err != nil {
		return status.Errorf(status.Unknown, "volume %s is attached, but an older lease has not expired (%w): retry", res.Volume.Name, err)
	}
	return s.grantAttach(res)
}

// Renew implements pb.MetaServer.
func (s *Server) Renew(ctx context.Context, req *pb.RenewRequest) (*pb.RenewReply, error) {
	if access.EarlierRelease(ctx) {
		s.earlierHost.Store(&heartbeat{req.Host, linux.SinceBoot()})
	}
	rep, err := s.renew(req)
	s.counters.renewals.Add(1)
	if err != nil {
		rep = &pb.RenewReply{Status: uint32(status.Of(err)), Detail: err.Error(), Leader: s.leaderAPI()}
	}
	rep.Trust = keyring.Newer(s.cfg.Keys.Trust(), req.Trust)
	return rep, nil
}

// renew reads the clock, then verifies leadership, then renews the leases. In this order, any later
// leader is elected after the clock reading, and waits one lease period from its election.
func (s *Server) renew(req *pb.RenewRequest) (*pb.RenewReply, error) {
	now := linux.SinceBoot() // not before the host sent the request
	t, err := s.serving()
	if err != nil {
		return nil, err
	}
	if err := s.checkHost(req); err != nil {
		return nil, err
	}
	if req.Stopping { // a stopping host needs no other reply
		stopping, err := t.Stops(req.Host, req.Session, now)
		return &pb.RenewReply{Stopping: stopping}, err
	}
	if err := s.verifyTerm(t); err != nil {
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
