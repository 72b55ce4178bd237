package server

import (
	"cmp"
	"context"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/internal/share"
	"github.com/cairnstore/cairn/meta/access"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/reason"
	"github.com/cairnstore/cairn/proto/status"
)

// This file serves reads. A reply consists of a head, built at once, and rows, of which there may
// be millions. Query returns both in one message. If that would be too large, Query says so and the
// caller uses Parts, which streams the same reply page by page from one read snapshot. Neither this
// node nor a message ever holds more than one page.

const (
	maxEvents = 1000    // per reply
	partBytes = 1 << 20 // size limit of one message, for callers that support Parts
)

// Query implements pb.MetaServer: a linearizable read.
func (s *Server) Query(ctx context.Context, req *pb.QueryRequest) (*pb.QueryReply, error) {
	tenant, caller := tenantOf(ctx, req), access.TenantOf(keyring.Caller(ctx))
	if caller != "" {
		access.AliasesOf(s.cfg.Keys.Trust()).Show(req)
	}
	rep, err := s.query(ctx, req)
	s.counters.queries.Add(1)
	if err != nil {
		rep = &pb.QueryReply{Status: uint32(status.Of(err)), Detail: err.Error(), Leader: s.leaderAPI()}
	}
	if tenant != "" && !reason.IsQuotaOf(err, tenant) {
		rep.Detail = state.TheirDetail(tenant, rep.Status, rep.Detail)
	}
	if caller != "" {
		access.AliasesOf(s.cfg.Keys.Trust()).Hide(rep)
	}
	access.HideArguments(keyring.Caller(ctx), rep.Tasks...)
	s.reduceForAttach(keyring.Caller(ctx), rep)
	rep.Trust = access.ListOf(keyring.Caller(ctx), keyring.Newer(s.cfg.Keys.Trust(), req.Trust))
	return rep, nil
}

func (s *Server) query(ctx context.Context, req *pb.QueryRequest) (*pb.QueryReply, error) {
	lead := s.serving
	if req.GetCluster() { // a membership change needs the list of nodes
		lead = s.lead
	}
	t, err := lead()
	if err != nil {
		return nil, err
	}
	if err := s.verifyTerm(t); err != nil {
		return nil, err
	}
	tenant, err := s.viewer(ctx, req)
	if err != nil {
		return nil, err
	}
	rep := &pb.QueryReply{}
	switch q := req.Q.(type) {
	case *pb.QueryRequest_PlaceVm:
		if tenant != "" {
			return rep, s.placeTheirs(tenant, t, q.PlaceVm, rep)
		}
		rep.PlaceHost, rep.PlaceReason, err = t.PlaceVM(q.PlaceVm, linux.SinceBoot())
		return rep, err
	case *pb.QueryRequest_Place:
		rep.Place, err = t.Answer(q.Place, linux.SinceBoot())
		return rep, err
	case *pb.QueryRequest_Give:
		if req.Task != nil {
			return rep, s.giveForTask(ctx, t, req.Task, q.Give)
		}
		return rep, s.give(ctx, tenant, t, q.Give, rep)
	case *pb.QueryRequest_Credentials:
		return rep, s.credentials(ctx, rep)
	case *pb.QueryRequest_Repositories:
		return rep, s.repositories(ctx, tenant, t, req, rep)
	case *pb.QueryRequest_Cluster:
		rep.Nodes = s.nodes(ctx)
	}
	most := s.cfg.reply
	if req.Parts {
		most = s.cfg.part
	}
	var bad error
	var fits bool
	err = s.fsm.read(func(kv state.KV) {
		var rows []*state.Rows
		if req.WithRuns && tenant == "" { // it orders the volume's records
			rep.Revision = appliedIn(kv)
		}
		if req.GetHosts() {
			rep.LateMs = state.Late(kv, s.fsm.clock.today(s.cfg.boot())).Milliseconds()
		}
		if rows, bad = t.answerTo(tenant, kv, req, rep); bad == nil {
			fits, bad = appendRows(ctx, kv, rep, rows, most, req.Parts)
		}
	})
	switch {
	case err != nil:
		return nil, err
	case bad != nil:
		return nil, bad
	case !fits && req.Parts:
		return &pb.QueryReply{Parts: true}, nil
	case !fits:
		return nil, status.Errorf(status.TooBig, "the reply exceeds the %d MiB of one message: ask for it in parts", most>>20)
	}
	return rep, s.grantReads(ctx, t, req, rep)
}

// appendRows adds all rows to a reply. It returns false if the reply would exceed most bytes or,
// for a caller that supports Parts, would take longer than the caller waits for the first part.
func appendRows(ctx context.Context, kv state.KV, rep *pb.QueryReply, rows []*state.Rows, most int, parts bool) (bool, error) {
	most -= proto.Size(rep)
	var b []byte
	for _, r := range rows {
		for more := true; more; {
			if b, more = r.Next(kv, b, most); len(b) > most || more && parts {
				return false, nil
			}
			if err := ctx.Err(); err != nil {
				return false, status.Errorf(status.Timeout, "the caller canceled the request: %w", err)
			}
		}
	}
	if err := (proto.UnmarshalOptions{Merge: true}).Unmarshal(b, rep); err != nil {
		return false, status.Errorf(status.Internal, "reading the metadata state: %w", err)
	}
	return most >= 0, nil
}

// Parts implements pb.MetaServer.
func (s *Server) Parts(req *pb.QueryRequest, out pb.Meta_PartsServer) error {
	if access.TenantOf(keyring.Caller(out.Context())) != "" {
		out = theirParts{out, access.AliasesOf(s.cfg.Keys.Trust())}
	}
	if req.GetTasks() != nil {
		out = taskParts{out}
	}
	err := s.parts(req, out)
	s.counters.queries.Add(1)
	if err != nil && out.Context().Err() == nil {
		return out.Send(&pb.ReplyPart{Status: uint32(status.Of(err)), Detail: err.Error(), Leader: s.leaderAPI()})
	}
	return err
}

func (s *Server) parts(req *pb.QueryRequest, out pb.Meta_PartsServer) error {
	leave, err := s.longReads.Take(keyring.CallOwner(out.Context()), share.Limit{What: "long listings in progress", Total: s.cfg.longReads, Each: longReadsEach})
	if err != nil {
		return err
	}
	defer leave()
	t, err := s.serving()
	if err != nil {
		return err
	}
	if err := s.verifyTerm(t); err != nil {
		return err
	}
	tenant, err := s.viewer(out.Context(), req)
	if err != nil {
		return err
	}
	m, err := s.fsm.openReadSnapshot()
	if err != nil {
		return err
	}
	defer m.close()
	head, rows, bad := &pb.QueryReply{}, []*state.Rows(nil), error(nil)
	if _, is := req.Q.(*pb.QueryRequest_Cluster); is {
		head.Nodes = s.nodes(out.Context())
	}
	if err := m.read(func(kv state.KV) { rows, bad = t.answerTo(tenant, kv, req, head) }); err != nil || bad != nil {
		return cmp.Or(err, bad)
	}
	if err := s.grantReads(out.Context(), t, req, head); err != nil {
		return err
	}
	s.reduceForAttach(keyring.Caller(out.Context()), head)
	b, err := proto.Marshal(head)
	if err != nil {
		return status.Errorf(status.Internal, "cannot encode the reply: %w", err)
	}
	for len(b) > s.cfg.part {
		n := cutAt(b, s.cfg.part)
		if err := out.Send(&pb.ReplyPart{Reply: b[:n]}); err != nil {
			return err
		}
		b = b[n:]
	}
	for _, r := range rows {
		for more := true; more; {
			if s.ctx.Err() != nil {
				return status.Errorf(status.Shutdown, "this metadata node is shutting down")
			}
			if err := m.read(func(kv state.KV) { b, more = r.Next(kv, b, s.cfg.part) }); err != nil {
				return err
			}
			if len(b) < s.cfg.part && !more {
				break // the next rows go into the same part
			}
			if err := out.Send(&pb.ReplyPart{Reply: b}); err != nil { // Send encodes b before it returns
				return err
			}
			b = b[:0]
		}
	}
	return out.Send(&pb.ReplyPart{Reply: b})
}

// cutAt returns an offset at which an encoded message can be split: the end of the last field
// within most bytes, or of the first field if that is longer.
func cutAt(b []byte, most int) (n int) {
	for n < len(b) {
		_, _, size := protowire.ConsumeField(b[n:])
		if size < 0 { // impossible: this node encoded it
			return len(b)
		}
		if n > 0 && n+size > most {
			return n
		}
		n += size
	}
	return n
}

// answer reads a query's result from the state. It puts small results into rep, and returns
// potentially large ones as rows.
func (t *term) answer(kv state.KV, req *pb.QueryRequest, rep *pb.QueryReply) (rows []*state.Rows, err error) {
	switch q := req.Q.(type) {
	case *pb.QueryRequest_Volume:
		v := state.VolumeByName(kv, q.Volume)
		if v == nil {
			return nil, state.NoVolume(q.Volume)
		}
		rep.Volumes = []*pb.Volume{state.WithOriginKeys(kv, state.Leaving(kv, v))}
		switch {
		case req.WithRuns:
			rows = append(rows, state.RunRows(v.Id))
		case req.WithChunks:
			rows = append(rows, state.ChunkRows(v.Id))
		}
		if req.WithOrigins {
			rows = append(rows, state.OriginRows(kv, v)...)
		}
	case *pb.QueryRequest_LayersOf:
		rep.Layers = state.LayersOf(kv, q.LayersOf.GetVolumeIds())
	case *pb.QueryRequest_Volumes:
		rows = append(rows, state.VolumeRows(false, req.HolderHost))
	case *pb.QueryRequest_Hosts:
		rep.Hosts, rep.PoolMark, rep.Witnesses = t.Hosts(kv, linux.SinceBoot()), t.PoolMark(), state.Witnesses(kv)
		rep.KeyFingerprints = state.RecordedFingerprints(kv)
		rep.Rebuild = t.Rebuild()
		if req.WithPlaced {
			state.NotePlaced(kv, rep.Hosts)
		}
	case *pb.QueryRequest_Vm:
		vm := state.VMByName(kv, q.Vm)
		if vm == nil {
			return nil, state.NoVM(q.Vm)
		}
		rep.Vms = []*pb.VM{vm}
	case *pb.QueryRequest_Vms:
		rows = append(rows, state.VMRows())
	case *pb.QueryRequest_VmSnapshots:
		vm := state.VMByName(kv, q.VmSnapshots.GetVm())
		if vm == nil {
			return nil, state.NoVM(q.VmSnapshots.GetVm())
		}
		rep.VmSnapshots = state.VMSnapshotsNamed(kv, vm, q.VmSnapshots.Name)
	case *pb.QueryRequest_DeletedVms:
		rep.DeletedVms = state.DeletedVMs(kv)
	case *pb.QueryRequest_DeletedVolumes:
		rows = append(rows, state.VolumeRows(true, ""))
	case *pb.QueryRequest_Tenants:
		rep.Tenants, rep.Pool, rep.MinimumRetentionSeconds = t.tenants(kv), state.PoolOf(kv), state.MinimumRetention(kv)
		rep.Pool.CapacityBytes, rep.Compression = state.StoreBytes(kv), state.Compresses(kv)
		if req.WithVolumes {
			rows = append(rows, state.VolumeRows(false, ""), state.VolumeRows(true, ""))
		}
	case *pb.QueryRequest_Networks:
		rep.Networks = state.Networks(kv)
	case *pb.QueryRequest_NotifyTargets:
		rep.NotifyTargets = state.NotifyTargets(kv)
	case *pb.QueryRequest_Tokens:
		rep.Tokens = state.Tokens(kv)
	case *pb.QueryRequest_Waste:
		rep.Waste = state.OrphansOf(kv, q.Waste)
	case *pb.QueryRequest_Tasks:
		rows, err = t.answerTasks(kv, q.Tasks, rep)
	case *pb.QueryRequest_TaskCall:
		err = state.TaskMayCall(kv, q.TaskCall)
	case *pb.QueryRequest_Cluster:
	case *pb.QueryRequest_Gone:
		rep.Gone = state.Gone(kv, q.Gone.GetVolumeIds())
	case *pb.QueryRequest_Events:
		limit := int(q.Events.GetLimit())
		if limit <= 0 || limit > maxEvents {
			limit = maxEvents
		}
		rep.Events = state.LastEvents(kv, q.Events.GetAfter(), limit, int(q.Events.GetLast()))
	default:
		return nil, status.Errorf(status.Unsupported, "unknown or missing query: is the client newer than this service?")
	}
	identify(kv, req, rep)
	return rows, err
}

// identify says which cluster a reply comes from, and from which of its states.
func identify(kv state.KV, req *pb.QueryRequest, rep *pb.QueryReply) {
	rep.ClusterId, rep.ClusterUuid, rep.StateVersion = state.ClusterID(kv), state.ClusterUUID(kv), state.FormatOf(kv)
	if req.GetVolume() != "" {
		rep.Moment = state.Now(kv)
	}
	if req.WithEras {
		rep.Eras = state.ErasOf(kv)
	}
}
