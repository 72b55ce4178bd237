package host

import (
	"crypto/sha256"
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// A host whose key was revoked fails to start with an explanation, and the metadata node records
// the refusal. A join token for its name readmits the host, and later starts with the used token
// still succeed.
func TestRevokedHostRejoinsWithToken(t *testing.T) {
	admin, hosts := startHosts(t, 2)
	ctx, cfg, name := t.Context(), hosts[1].cfg, keyring.HostName("host-2")
	do := func(cmd *pb.Command) {
		t.Helper()
		if _, err := admin.Do(ctx, cmd); err != nil {
			t.Fatal(err)
		}
	}
	if err := hosts[1].Close(); err != nil {
		t.Fatal(err)
	}
	do(&pb.Command{Op: &pb.Command_ChangeTrust{ChangeTrust: &pb.ChangeTrust{Remove: []string{name}}}})
	if _, err := Start(ctx, cfg, hosts[0].log); !errors.Is(err, status.Permission) || !strings.Contains(err.Error(), "`cairn host token --for host-2`") {
		t.Fatalf("a start with a key that was removed: %v", err)
	}
	nodes := admin.Nodes(ctx)
	if !slices.Contains(nodes[0].Refused, name) {
		t.Errorf("the node has refused %v", nodes[0].Refused)
	}
	ticket := keyring.NewTicket(name, nodes)
	sum := sha256.Sum256(ticket.Secret)
	do(&pb.Command{Op: &pb.Command_MakeToken{MakeToken: &pb.MakeToken{Name: name, SecretSha256: sum[:], Uses: 1, ValidSeconds: 3600}}})
	var err error
	if cfg.JoinToken, err = keyring.WriteTicket(ticket); err != nil {
		t.Fatal(err)
	}
	for i := range 2 {
		h, err := Start(ctx, cfg, hosts[0].log)
		if err == nil {
			err = h.Close()
		}
		if err != nil {
			t.Fatalf("start %d with the token: %v", i+1, err)
		}
	}
}
