package host

import (
	"bytes"
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/userops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/meta/access"
	"github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/meta/state"
	nbdclient "github.com/cairnstore/cairn/nbd/client"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// borrower is a user who borrows volumes, and opens them through a host's control port.
type borrower struct {
	t    *testing.T
	meta *client.Client
}

// newBorrower adds a user to a tenant, and gives the tenant a volume TENANT.USER.
func newBorrower(t *testing.T, root *admin.Session, hosts []*Host, tenant, user string) borrower {
	t.Helper()
	if _, err := volumeops.Volumes(root).Create(t.Context(), volumeops.CreateVolume{Name: tenant + "." + user, SizeBytes: 1 << 20, Replicas: 2, Tenant: tenant}); err != nil {
		t.Fatal(err)
	}
	token, err := userops.Users(root).APIToken(t.Context(), userops.NewCredential{Name: user, Tenant: tenant, KeySeconds: 3600})
	if err != nil {
		t.Fatal(err)
	}
	keys, err := keyring.OfPortable(token)
	trust, _, terr := userops.Security(root).Trust(t.Context())
	if err = errors.Join(err, terr); err == nil {
		err = keys.Update(access.ListFor(tenant, trust))
	}
	if err != nil {
		t.Fatal(err)
	}
	eventually(t, "the hosts know the user", func() bool {
		return min(hosts[0].keys.Number(), hosts[1].keys.Number()) >= trust.Number
	})
	c := client.New(client.Config{Addrs: hosts[0].cfg.Meta, Keys: keys})
	t.Cleanup(func() { _ = c.Close() }) // its credential may be revoked by then
	return borrower{t, c}
}

// borrow returns the host and the ticket of a new loan, and a function that ends it.
func (b borrower) borrow(volume string, write bool) (h *pb.Host, ticket string, end func()) {
	b.t.Helper()
	must := func(err error) {
		b.t.Helper()
		if err != nil {
			b.t.Fatal(err)
		}
	}
	name, err := b.meta.PlaceVolume(b.t.Context(), volume)
	must(err)
	host, err := b.meta.Host(b.t.Context(), name)
	must(err)
	conn, err := b.meta.DialHost(host.Host)
	must(err)
	b.t.Cleanup(func() { must(conn.Close()) })
	st, err := pb.NewHostControlClient(conn).BorrowVolume(b.t.Context())
	must(err)
	must(st.Send(&pb.BorrowRequest{Volume: volume, Write: write}))
	rep, err := st.Recv()
	must(errors.Join(err, status.New(status.Kind(rep.GetStatus()), rep.GetDetail())))
	return host.Host, rep.Ticket, func() {
		must(st.CloseSend())
		_, err := st.Recv()
		must(err)
	}
}

// open opens a volume with a ticket, and requires the result want.
func (b borrower) open(h *pb.Host, volume, ticket string, want status.Kind) (dev *nbdclient.Client) {
	b.t.Helper()
	conn, err := b.meta.DialBorrowed(b.t.Context(), h, volume, ticket)
	if err == nil {
		dev, err = nbdclient.Open(b.t.Context(), conn, volume)
	}
	if status.Of(err) != want {
		b.t.Fatalf("opening %s: %v, want %v", volume, err, want)
	}
	if dev != nil {
		b.t.Cleanup(func() { _ = dev.Close() }) // the host has cut the connection
	}
	return dev
}

func TestTicketOpensOneVolumeForOneCallerWhileItIsBorrowed(t *testing.T) {
	meta, hosts := startHosts(t, 2)
	eventually(t, "the state version rises", func() bool { return meta.Nodes(t.Context())[0].FormatInUse == state.Format })
	root := &admin.Session{Meta: meta, Say: t.Logf}
	bob, ann, zoe := newBorrower(t, root, hosts, "acme", "bob"), newBorrower(t, root, hosts, "acme", "ann"), newBorrower(t, root, hosts, "zeta", "zoe")
	data, got := bytes.Repeat([]byte{7}, 4096), make([]byte, 4096)

	h, ticket, end := bob.borrow("acme.bob", true)
	zoe.open(h, "acme.bob", ticket, status.NotFound)
	ann.open(h, "acme.bob", ticket, status.Permission)
	bob.open(h, "acme.ann", ticket, status.Permission)
	bob.open(h, "acme.bob", "", status.Fenced)
	dev := bob.open(h, "acme.bob", ticket, status.OK)
	if _, err := dev.WriteAt(data, 0); err != nil {
		t.Fatal(err)
	}
	end()
	if _, err := dev.ReadAt(got, 0); err == nil {
		t.Error("the volume can be read after it was returned")
	}
	bob.open(h, "acme.bob", ticket, status.Permission)

	checkTicketIsNoSecondWriter(t, root, bob)
	checkViewOfRenamedVolume(t, root, bob)

	h, ticket, _ = ann.borrow("acme.bob", false)
	dev = ann.open(h, "acme.bob", ticket, status.OK)
	if _, err := dev.WriteAt(got, 0); err == nil {
		t.Error("a volume that was borrowed for reading accepts a write")
	}
	if _, err := dev.ReadAt(got, 0); err != nil || !bytes.Equal(got, data) {
		t.Errorf("the data differs: %v", err)
	}
	if err := userops.Users(root).Remove(t.Context(), userops.RemoveUser{Name: "acme/ann"}); err != nil {
		t.Fatal(err)
	}
	eventually(t, "a removed user cannot read", func() bool {
		_, err := dev.ReadAt(got, 0)
		return err != nil
	})
}

func checkTicketIsNoSecondWriter(t *testing.T, root *admin.Session, bob borrower) {
	if _, _, err := volumeops.Volumes(root).AttachOn(t.Context(), "acme.ann", "", false, false); err != nil {
		t.Fatal(err)
	}
	for write, want := range map[bool]status.Kind{true: status.Held, false: status.OK} {
		h, ticket, end := bob.borrow("acme.ann", write)
		bob.open(h, "acme.ann", ticket, want)
		end()
	}
}

// A snapshot of zeta's volume stays attached while the volume is renamed and acme gets its name.
func checkViewOfRenamedVolume(t *testing.T, root *admin.Session, bob borrower) {
	ctx := t.Context()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	create := func(tenant string) {
		_, err := volumeops.Volumes(root).Create(ctx, volumeops.CreateVolume{Name: "db", SizeBytes: 1 << 20, Replicas: 2, Tenant: tenant})
		must(err)
		_, err = volumeops.Snapshots(root).CreateOwned(ctx, "s", []string{"db"}, "")
		must(err)
	}
	attach := func(host string) error {
		_, err := client.OnHost(ctx, root.Meta, host, pb.HostControlClient.AttachVolume, &pb.AttachVolumeRequest{Volume: "db@s"})
		return err
	}
	hosts, err := root.Meta.Hosts(ctx)
	must(err)
	aliases, err := bob.meta.Hosts(ctx)
	must(err)
	h := hosts[0].Host
	alias := aliases[slices.IndexFunc(aliases, func(a *pb.HostState) bool { return a.Host.ControlAddr == h.ControlAddr })].Host
	create("zeta")
	must(attach(h.Name))
	must(root.Do(ctx, &pb.Command{Op: &pb.Command_RenameVolume{RenameVolume: &pb.RenameVolume{Volume: "db", Name: "zeta.db"}}}))
	create("acme")

	bob.open(alias, "db@s", "", status.Conflict)
	if err := attach(h.Name); status.Of(err) != status.Conflict {
		t.Errorf("attaching the new volume's snapshot: %v", err)
	}
	must(volumeops.Volumes(root).Detach(ctx, volumeops.DetachVolume{Name: "db@s"}))
	must(attach(h.Name))
	bob.open(alias, "db@s", "", status.OK)
}

// A command without a login borrows as a local user, but has only a daemon's key for the control port.
// Running it again cannot help.
func TestLocalBorrowerIsToldThatItNeedsTheSocket(t *testing.T) {
	o := &externalClients{tickets: map[string]*loanTicket{"t": {caller: "local/root", volume: "db"}}}
	_, err := o.redeem(nil, keyring.Peer{Name: "meta/meta-1"}, &pb.AttachVolumeRequest{Volume: "db", Ticket: "t"})
	if status.Of(err) != status.Permission || !strings.Contains(err.Error(), "NBD socket") {
		t.Error(err)
	}
}
