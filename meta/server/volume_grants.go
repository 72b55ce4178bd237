package server

import (
	"cmp"
	"context"
	"net"
	"slices"
	"strings"

	"google.golang.org/grpc/peer"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/netplane/link"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// This file issues grants. The leader decides which volumes a host may use, and signs that decision
// so that other hosts can verify it (package netplane/keyring). In a cluster that does not require
// authentication, a host may use every volume.

// hostOf returns the calling host, or "". strict reports whether the host is restricted to what was
// assigned to it.
func (s *Server) hostOf(ctx context.Context) (host string, strict bool) {
	p := keyring.Caller(ctx)
	host, is := strings.CutPrefix(p.Name, keyring.AnyHost)
	if !is {
		return "", false
	}
	return host, s.cfg.Keys.Trust().GetMode() == keyring.Require
}

// authorizeHost refuses a host's command about something that is not assigned to it.
func (s *Server) authorizeHost(ctx context.Context, t *term, cmd *pb.Command) error {
	host, strict := s.hostOf(ctx)
	if !strict {
		return nil
	}
	return t.HostMay(host, cmd, linux.SinceBoot())
}

// sign issues grants to a host.
func (s *Server) sign(host string, gs []*pb.Grant) (out []*pb.Grant, err error) {
	for _, g := range gs {
		g.Host = host
		if g, err = s.cfg.Keys.Grant(g); err != nil || g == nil {
			return nil, err
		}
		out = append(out, g)
	}
	return out, nil
}

// grantAttach adds the grant that lets the writer of a new epoch use other hosts' stores.
func (s *Server) grantAttach(res *pb.Result) error {
	gs, err := s.sign(res.Volume.HolderHost, []*pb.Grant{{VolumeId: res.Volume.Id, Epoch: res.Volume.Epoch}})
	if len(gs) > 0 {
		res.Grant = gs[0]
	}
	return err
}

// grantLeases adds grants for the renewed epochs whose host has none.
func (s *Server) grantLeases(req *pb.RenewRequest, rep *pb.RenewReply) (err error) {
	var gs []*pb.Grant
	for _, l := range req.Leases {
		if !l.Ungranted {
			continue
		}
		for _, v := range rep.Volumes {
			if v.Id == l.VolumeId && v.Epoch == l.Epoch {
				gs = append(gs, &pb.Grant{VolumeId: v.Id, Epoch: v.Epoch})
			}
		}
	}
	rep.Grants, err = s.sign(req.Host, gs)
	return err
}

// grantReads lets a host read the ancestors of the volume that it queried. It also renews the read
// grants that the host already has.
func (s *Server) grantReads(ctx context.Context, t *term, req *pb.QueryRequest, rep *pb.QueryReply) error {
	host, strict := s.hostOf(ctx)
	if host == "" || !req.WithOrigins || len(rep.Volumes) != 1 {
		return nil
	}
	var gs []*pb.Grant
	for _, g := range req.Grants {
		if g.Epoch == 0 && s.cfg.Keys.Good(g, host) == nil {
			gs = append(gs, &pb.Grant{VolumeId: g.VolumeId, Layer: g.Layer})
		}
	}
	err := s.fsm.read(func(kv state.KV) {
		switch v := rep.Volumes[0]; {
		case strict:
			gs = append(gs, t.Reads(kv, host, v, linux.SinceBoot())...)
		default:
			gs = append(gs, append(state.Reads(kv, v), state.ReadsSnapshot(kv, v, "")...)...)
		}
	})
	if err == nil {
		rep.Grants, err = s.sign(host, gs)
	}
	return err
}

// sameMachine returns a predicate for the hosts that have the caller's IP address.
func sameMachine(ctx context.Context) func(*pb.Host) bool {
	from := ""
	if p, ok := peer.FromContext(ctx); ok {
		from, _, _ = net.SplitHostPort(p.Addr.String())
	}
	return func(h *pb.Host) bool {
		return from != "" && slices.ContainsFunc(link.SplitAddrs(h.ControlAddr), func(a string) bool {
			host, _, _ := net.SplitHostPort(a)
			return host == from
		})
	}
}

// give assigns a volume to a host at a user's request. Tenant users cannot choose the host; the
// reply tells them where their volume is served. If the caller is a host, give only checks whether
// the volume was assigned to the named host.
func (s *Server) give(ctx context.Context, tenant string, t *term, op *pb.GiveVolume, rep *pb.QueryReply) error {
	var bad error
	err := s.fsm.read(func(kv state.KV) {
		now := linux.SinceBoot()
		if host, _ := s.hostOf(ctx); host != "" {
			if !t.Placed(kv, op, now) {
				bad = status.Errorf(status.Permission, "volume %s is not assigned to host %s", op.Volume, op.Host)
			}
			return
		}
		if tenant != "" {
			if bad = state.TheirVolume(kv, tenant, op.Volume); bad != nil {
				return
			}
			if op.Host == "" {
				op.Host, bad = t.PlaceVolume(kv, op.Volume, sameMachine(ctx), now)
				rep.PlaceHost = op.Host
			} else if !t.Placed(kv, op, now) {
				bad = status.Errorf(status.Permission, "only cluster administrators can choose a host: omit it")
			}
		}
		if bad == nil {
			bad = t.Give(kv, op, now)
		}
	})
	return cmp.Or(err, bad)
}
