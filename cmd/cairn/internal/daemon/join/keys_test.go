package join

import (
	"bytes"
	"fmt"
	"net"
	"os"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chunk/vault"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
	"github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

func TestJoinFetchesPermittedKeys(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	one, two, three := boot(t, "127.79.2.1"), boot(t, "127.79.2.2"), boot(t, "127.79.2.3")
	text := fmt.Appendf(one.read("host.toml"), "old_files = [%q]\n[[key]]\nname = \"acme\"\nfile = %q\n[[key]]\nname = \"kms\"\nwrap = [\"cat\"]\nunwrap = [\"cat\"]\n",
		one.configFile("old"), one.configFile("acme"))
	must(t, os.WriteFile(one.configFile("host.toml"), text, 0o600), vault.NewFile(one.configFile("old")), vault.NewFile(one.configFile("acme")))
	one.ctl("enable", "cairn-meta", "cairn-host")
	for key, want := range map[string]status.Kind{"kms": status.Unsupported, "typo": status.NotFound} {
		if _, err := clusterops.Hosts(one.root()).CreateToken(ctx, clusterops.CreateHostToken{Uses: 1, ValidSeconds: 3600, Keys: []string{key}}); status.Of(err) != want {
			t.Errorf("a token with key %s: %v", key, err)
		}
	}

	stray := two.read("volume.key")
	h := config.NewHost{Token: one.hostToken(clusterops.CreateHostToken{}), Name: "host-2", Address: "127.79.2.2", Size: "256M"}
	busy, err := net.Listen("tcp", "127.79.2.12:7111")
	must(t, err)
	two.refuses("free that port", func() error {
		return two.Join(ctx, config.NewHost{Token: h.Token, Name: h.Name, Address: "127.79.2.12", Size: h.Size})
	})
	must(t, busy.Close())
	two.interrupted(func() error { return two.Join(ctx, h) }, "disable", "enable")
	for name, want := range map[string][]byte{"volume.key": one.read("volume.key"), "volume.key.old-1": one.read("old"),
		"volume-acme.key": one.read("acme"), "volume.key.before-join": stray} {
		if !bytes.Equal(two.read(name), want) {
			t.Errorf("%s differs after:\n%s", name, &two.said)
		}
	}
	if keys := two.host().Wraps; len(keys) != 2 || len(keys[1].OldFiles) != 1 || !strings.Contains(two.said.String(), `"kms"`) {
		t.Errorf("the host has the keys %v after:\n%s", keys, &two.said)
	}

	must(t, three.Join(ctx, config.NewHost{Token: one.hostToken(clusterops.CreateHostToken{NoKeys: true}), Name: "host-3", Address: "127.79.2.3", Size: "256M"}))
	if exists(three.configFile("volume.key")) {
		t.Error("a token without keys gave one")
	}
	if usual, err := keyring.ReadTicket(one.hostToken(clusterops.CreateHostToken{})); err != nil || len(usual.Permits) != 1 || usual.Permits[0].Key != vault.Default {
		t.Errorf("a key that one host lacks must be requested by name: %v, %v", usual, err)
	}

	keys, err := three.host().Keys()
	must(t, err)
	asHost := client.New(client.Config{Addrs: three.host().Meta, Keys: keys})
	defer func() { must(t, asHost.Close()) }()
	permit := func(host string, seconds int64) *pb.KeyPermit {
		rep, err := client.OnHost(ctx, one.root().Meta, "host-1", pb.HostControlClient.PermitKey, &pb.PermitKeyRequest{Key: "acme", Host: host, ValidSeconds: seconds})
		must(t, err)
		return rep.Permit
	}
	extended, otherKey := permit("host-3", -60), permit("host-3", 3600)
	extended.UntilUnix, otherKey.Key = otherKey.UntilUnix, vault.Default
	for what, p := range map[string]*pb.KeyPermit{"none": {Key: "acme"}, "expired": permit("host-3", -60), "extended": extended,
		"of another key": otherKey, "for new hosts": permit("", 3600), "of another host": permit("host-2", 3600)} {
		if rep, err := client.OnHost(ctx, asHost, "host-1", pb.HostControlClient.FetchKey, p); status.Of(err) != status.Permission || len(rep.GetFiles()) > 0 {
			t.Errorf("permit %s: %v", what, err)
		}
	}
	must(t, client.TellHost(ctx, asHost, "host-2", pb.HostControlClient.FetchKey, permit("host-3", 3600)))
}

// A join that has used its token but got no key continues with the token that its error names.
func TestJoinContinuesAfterItsPermitHasExpired(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	one, two, three := boot(t, "127.79.6.1"), boot(t, "127.79.6.2"), boot(t, "127.79.6.3")
	one.ctl("enable", "cairn-meta", "cairn-host")
	ticket, err := keyring.ReadTicket(one.hostToken(clusterops.CreateHostToken{}))
	must(t, err)
	rep, err := client.OnHost(ctx, one.root().Meta, "host-1", pb.HostControlClient.PermitKey, &pb.PermitKeyRequest{Key: vault.Default, ValidSeconds: -60})
	must(t, err)
	ticket.Permits[0] = rep.Permit
	h := config.NewHost{Name: "host-2", Address: "127.79.6.2", Size: "256M"}
	h.Token, err = keyring.WriteTicket(ticket)
	must(t, err)
	two.refuses("cairn host token --for host-2", func() error { return two.Join(ctx, h) })
	three.refuses("used up", func() error {
		return three.Join(ctx, config.NewHost{Token: h.Token, Name: "host-3", Address: "127.79.6.3", Size: h.Size})
	})
	h.Token = one.hostToken(clusterops.CreateHostToken{Host: "host-2"})
	if must(t, two.Join(ctx, h)); !bytes.Equal(two.read("volume.key"), one.read("volume.key")) {
		t.Errorf("the key differs after:\n%s", &two.said)
	}

	for flag, other := range map[string]config.NewHost{"--name": {Name: "host-9"}, "--address": {Address: "127.79.6.9"}, "--store": {Store: two.configFile("disk")}} {
		other.Token = h.Token
		two.refuses(flag, func() error { return two.Join(ctx, other) })
	}
}
