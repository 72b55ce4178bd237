package host

import (
	"context"
	"crypto/hmac"
	"fmt"
	"time"

	"github.com/cairnstore/cairn/chunk/vault"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// This file gives encryption keys to joining hosts. A host's credential alone is not enough, or a
// stolen host could collect keys that were kept from it. It also needs a permit, which only an
// administrator can obtain.

// PermitKey implements pb.HostControlServer.
func (c *control) PermitKey(ctx context.Context, r *pb.PermitKeyRequest) (*pb.PermitKeyReply, error) {
	files, err := c.h.exportKey(ctx, r.Key)
	if err != nil {
		return &pb.PermitKeyReply{Status: uint32(status.Of(err)), Detail: err.Error()}, nil
	}
	until := time.Now().Unix() + r.ValidSeconds
	return &pb.PermitKeyReply{Permit: &pb.KeyPermit{Key: r.Key, Host: r.Host, UntilUnix: until, Mac: vault.PermitMAC(files[0], r.Key, r.Host, until)}}, nil
}

// FetchKey implements pb.HostControlServer.
func (c *control) FetchKey(ctx context.Context, p *pb.KeyPermit) (*pb.FetchKeyReply, error) {
	caller := keyring.Caller(ctx)
	files, err := c.h.exportKey(ctx, p.Key)
	if err == nil {
		err = checkPermit(p, files[0], caller)
	}
	if err == nil && p.Host == "" {
		err = c.h.checkJoining(ctx, caller)
	}
	if err == nil {
		note := &pb.Note{What: fmt.Sprintf("encryption key %s sent to %s", p.Key, caller.Name)}
		_, err = c.h.meta.Do(ctx, &pb.Command{Op: &pb.Command_Note{Note: note}})
	}
	if err != nil {
		return &pb.FetchKeyReply{Status: uint32(status.Of(err)), Detail: err.Error()}, nil
	}
	return &pb.FetchKeyReply{Files: files}, nil
}

func (h *Host) exportKey(ctx context.Context, name string) ([][]byte, error) {
	if h.keys.Trust().GetMode() != keyring.Require || keyring.Caller(ctx).Anybody {
		return nil, status.Errorf(status.Unsupported, "hosts give out keys only in a cluster that requires authentication: see `cairn secure`")
	}
	return h.vault.Export(name)
}

// checkJoining refuses a host that has registered. A permit for any host outlives the use and the
// revocation of its token, and must not serve the hosts from which the key was kept.
func (h *Host) checkJoining(ctx context.Context, caller keyring.Peer) error {
	hosts, err := h.meta.Hosts(ctx)
	for _, known := range hosts {
		if keyring.HostName(known.Host.Name) == caller.Name {
			return status.Errorf(status.Permission, "the token gives keys only to new hosts, and %s has joined before", known.Host.Name)
		}
	}
	return err
}

func checkPermit(p *pb.KeyPermit, file []byte, caller keyring.Peer) error {
	switch {
	case !hmac.Equal(p.Mac, vault.PermitMAC(file, p.Key, p.Host, p.UntilUnix)):
		return status.Errorf(status.Permission, "the token is not valid for the current key %s", p.Key)
	case !caller.Is("host"), p.Host != "" && caller.Name != keyring.HostName(p.Host):
		return status.Errorf(status.Permission, "the token does not allow %s to fetch key %s", caller.Name, p.Key)
	case time.Now().Unix() > p.UntilUnix:
		return status.Errorf(status.Permission, "the token's permit for key %s has expired", p.Key)
	}
	return nil
}
