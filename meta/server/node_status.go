// This file implements the Node RPC, which reports a node's status.

package server

import (
	"context"
	"os"
	"strconv"
	"strings"

	"github.com/hashicorp/raft"

	"github.com/cairnstore/cairn/internal/allowance"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
)

// Node implements pb.MetaServer.
func (s *Server) Node(ctx context.Context, req *pb.NodeRequest) (*pb.NodeReply, error) {
	if who := keyring.Caller(ctx); req.Audit && (who.Anybody || who.Is("meta")) {
		return s.auditEnd()
	}
	if req.TermOnly {
		return &pb.NodeReply{Id: s.id, VotingTerm: s.votingTerm(), Lineage: s.lineage.Load().proto()}, nil
	}
	if who := keyring.Caller(ctx); req.Reach && (who.Anybody || who.Is("meta")) {
		return s.nodeWithReach(ctx), nil
	}
	if who := keyring.Caller(ctx); req.From != nil && (who.Anybody || who.Is("meta")) {
		s.recordAnnouncement(req.From)
	}
	if s.raft.Load() != nil && s.cfg.Keys != nil {
		if _, err := s.learnTrust(); err != nil { // keepTrust logs the warning
			s.log.Debug("cannot read the key list", "err", err)
		}
	}
	rep := s.node() // first, so that the record is at least as new as the reply
	if who := keyring.Caller(ctx); req.Record && (who.Anybody || who.Is("meta")) {
		if err := s.saveRecords(); err != nil {
			rep.RecordProblem = err.Error()
		}
	}
	return rep, nil
}

// lastTerm returns the term of the last entry, without waiting for the disk.
func lastTerm(r *raft.Raft) uint64 {
	stats := r.Stats()
	inLog, _ := strconv.ParseUint(stats["last_log_term"], 10, 64) // both are always numbers
	inSnapshot, _ := strconv.ParseUint(stats["last_snapshot_term"], 10, 64)
	return max(inLog, inSnapshot)
}

func (s *Server) node() *pb.NodeReply {
	self := s.addrs[raft.ServerID(s.id)]
	rep := &pb.NodeReply{Id: s.id, Name: nameOf(s.id), Addr: self.APIAddr, RaftAddr: self.RaftAddr, Cluster: s.cfg.Cluster, Format: s.cfg.format, Program: s.cfg.Program, UnixNs: s.cfg.clock().UnixNano(), Key: s.cfg.Keys.Key(), Trust: s.cfg.Keys.Number(), Plain: s.cfg.Keys.Plain(), Refused: s.cfg.Keys.Refusals()}
	if used, err := s.formatInUse(); err == nil { // otherwise it is reported as 0
		rep.FormatInUse = used
	}
	rep.Version, rep.AuditTroubles = s.cfg.Version, s.cfg.Audit.Troubles()
	rep.RunsAsRoot, rep.Retries = s.cfg.RunsAsRoot, s.workarounds()
	if s.cfg.Describe != nil {
		s.cfg.Describe(rep)
	}
	if s.cfg.Work != nil {
		rep.Work = s.cfg.Work()
	}
	rep.Lineage, rep.Dir, rep.WriteMs = s.lineage.Load().proto(), s.cfg.Dir, uint32(s.disk.latency(2).Milliseconds())
	rep.Applied, rep.StateHash = s.fsm.at()
	rep.AuditIndex, rep.AuditHash = s.fsm.audit()
	servers := s.servers()
	rep.Role, rep.Tiebreaker = role(servers, s.id), s.cfg.Tiebreaker
	if s.raft.Load() != nil && s.trans.vote.logBehind() && len(s.knownMembers()) > 0 { // another wiped node asks whom this one names
		servers = s.configuration().Servers
	}
	for _, sv := range servers {
		p := s.peerOf(sv)
		m := &pb.NodeReply{Id: p.ID, Name: nameOf(p.ID), Addr: p.APIAddr, RaftAddr: p.RaftAddr, Role: role(servers, p.ID)}
		if d := s.diverged.of(p.ID); d != nil {
			m.AuditIndex, m.AuditHash = d.index, d.hash
		}
		rep.Members = append(rep.Members, m)
	}
	if free, err := s.cfg.free(s.cfg.Dir); err == nil { // otherwise it is reported as 0; a full disk reports 1
		rep.FreeBytes = max(free, 1)
	}
	if why := s.waitsFor.Load(); why != nil {
		rep.Detail = *why
	}
	if b := s.backupReport.Load(); b != nil {
		rep.BackupUnixNs, rep.BackupProblem = b.newestUnixNs, b.problem
	}
	r := s.raft.Load()
	if r == nil {
		rep.State, rep.LastIndex, rep.Term = *s.phase.Load(), s.oldIndex, s.oldTerm
		return rep
	}
	if _, err := os.Stat(s.dir.file("raft.db")); os.IsNotExist(err) {
		rep.MissingFile = s.dir.file("raft.db")
	}
	rep.Term, rep.LastIndex, rep.LeaderAddr = r.CurrentTerm(), r.LastIndex(), s.leaderAPI()
	if rep.LeaderAddr == "" {
		rep.LastTerm = lastTerm(r)
	}
	rep.State = strings.ToLower(r.State().String())
	if rep.State == "leader" && s.trans.resignedIn(rep.Term) {
		rep.State = "resigning"
	}
	if why := s.stalled.Load(); why != nil {
		rep.State, rep.Detail = stateStalled, *why
	} else if err := allowance.CheckDescriptors(); err != nil {
		rep.State, rep.Detail = stateStalled, err.Error()
	}
	rep.Leader = rep.State == "leader"
	if rep.Role == "none" && rep.LastIndex == 0 {
		rep.State, rep.Detail = "waiting", "to be added with `cairn meta add`"
	}
	if s.removed.Load() {
		rep.State, rep.Role, rep.Detail = "removed", "none", s.errRemoved().Error()
	}
	return rep
}
