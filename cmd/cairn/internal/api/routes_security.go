// This file defines the operations on authentication, encryption keys and the audit log.

package api

import (
	"cmp"
	"context"
	"encoding/hex"
	"net/http"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/userops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/meta/audit"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
)

// Authentication is the cluster's mode of authentication, with the keys that it knows.
type Authentication struct {
	_ struct{} `doc:"the cluster's mode of authentication"`

	Mode string      `json:"mode" doc:"whether connections without a credential are accepted"`
	Keys []KeyPrefix `json:"keys" doc:"the valid keys"`
}

// KeyPrefix identifies the key of a machine or user.
type KeyPrefix struct {
	_ struct{} `doc:"the key of a machine or user"`

	Name   string `json:"name" doc:"name"`
	Prefix string `json:"keyPrefix" doc:"its first 8 bytes in hexadecimal"`
}

// AuditEntry is a line of an audit log.
type AuditEntry audit.Entry

type auditSearch struct {
	Search string `json:"-" query:"search" doc:"return only lines whose caller, address, request, objects or outcome contain this text"`
	Reads  bool   `json:"-" query:"reads" doc:"include queries and other requests that only read"`
	Last   uint32 `json:"-" query:"last" doc:"maximum number of lines; default 200, at most 5000"`

	log *audit.Log `json:"-"`
}

func (in *auditSearch) configure(s *Server) error {
	in.log = s.audit
	return nil
}

var changeTrust = []rpc{commandRPC(&pb.Command_ChangeTrust{ChangeTrust: &pb.ChangeTrust{}})}

var securityOps = []op{
	mutate(http.MethodPost, "/authentication", "secure", "Enable authentication, or change whether it is required", changeTrust,
		func(in userops.SetAuthentication) []string {
			if in.Mode == keyring.Require {
				return request.Words("secure --require", &in)
			}
			return request.Words("secure", &in)
		}, secure),
	get("/keys", "keys", "List the encryption keys, and the hosts that have each one", seeCluster, fixedCommand[none]("key", "ls", "-o", "json"),
		func(ctx context.Context, s *admin.Session, _ none) ([]userops.EncryptionKey, error) {
			return userops.Security(s).EncryptionKeys(ctx)
		}),
	mutate(http.MethodPost, "/keys/{name}/adopt", "adoptKey", "Make one host's encryption key the cluster's key of that name", []rpc{commandRPC(&pb.Command_AdoptKey{AdoptKey: &pb.AdoptKey{}})},
		withFlags[userops.AdoptKey]("key adopt {Name}"), do(userops.Security, userops.SecurityService.AdoptKey)),
	get("/audit", "audit", "List the latest lines of this node's audit log, newest first", seeTokens, fixedCommand[auditSearch](), searchAudit),
	get("/audit/search", "searchAudit", "Search the audit logs of all metadata nodes", []rpc{metaRPC("SearchAudit")},
		withFlags[userops.SearchAudit]("audit -o json"), call(userops.Security, userops.SecurityService.SearchAudit)),
}

func secure(ctx context.Context, s *admin.Session, in userops.SetAuthentication) (*Authentication, error) {
	t, err := userops.Security(s).SetMode(ctx, in)
	out := &Authentication{Mode: t.GetMode()}
	for _, id := range t.GetKeys() {
		if id.RemovedUnixNs == 0 {
			out.Keys = append(out.Keys, KeyPrefix{Name: id.Name, Prefix: hex.EncodeToString(id.Key[:8])})
		}
	}
	return out, err
}

func searchAudit(_ context.Context, _ *admin.Session, in auditSearch) (out []AuditEntry, err error) {
	q := &pb.AuditSearch{Text: in.Search, Reads: in.Reads, Machines: true}
	entries, err := in.log.Recent(int(min(cmp.Or(in.Last, userops.DefaultAuditLines), audit.MaxFound)), func(e audit.Entry) bool { return e.Matches(q) })
	for _, e := range entries {
		out = append(out, AuditEntry(e))
	}
	return out, err
}
