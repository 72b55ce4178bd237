package state

import (
	"fmt"
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// A session belongs to the identity that opened it. Opening many evicts only that identity's oldest
// sessions.
func TestSessionsAreBoundToOwner(t *testing.T) {
	c := newCluster(t)
	c.raw(&pb.Command{Op: &pb.Command_Housekeeping{Housekeeping: &pb.Housekeeping{Format: 6}}})
	now := int64(1)
	open := func(owner, session string) {
		t.Helper()
		now++
		if res := c.raw(&pb.Command{Session: session, Owner: owner, ClockNs: now, TimeUnixNs: now, Op: &pb.Command_OpenSession{OpenSession: &pb.OpenSession{}}}); res.Status != 0 {
			t.Fatal(res.Detail)
		}
	}
	goes := func(owner, session string, seq uint64) status.Kind {
		cmd := create(fmt.Sprint("v-", session, "-", seq))
		cmd.Session, cmd.Seq, cmd.Owner, cmd.ClockNs, cmd.TimeUnixNs = session, seq, owner, now, now
		return status.Kind(c.raw(cmd).Status)
	}
	open("host/host-1", "gateway")
	if got := goes("user/ann", "gateway", 1); got != status.Expired {
		t.Errorf("ann goes on with a host's session: %v", got)
	}
	if res := c.raw(&pb.Command{Session: "gateway", Owner: "user/ann", Op: &pb.Command_OpenSession{OpenSession: &pb.OpenSession{}}}); status.Kind(res.Status) != status.Expired {
		t.Errorf("ann opens a host's session: %v", res)
	}
	for i := range MaxOwned + 1 {
		open("user/ann", fmt.Sprint("a", i))
	}
	if n := u64(c.kv.Get(key(tMeta, "sessions"))); n > MaxOwned+2 { // plus the test's and the host's
		t.Errorf("%d sessions are open", n)
	}
	for session, want := range map[string]status.Kind{"a0": status.Expired, fmt.Sprint("a", MaxOwned): status.OK} {
		if got := goes("user/ann", session, 1); got != want {
			t.Errorf("ann's session %s: %v, want %v", session, got, want)
		}
	}
	if got := goes("host/host-1", "gateway", 1); got != status.OK {
		t.Errorf("the host's own: %v", got)
	}
	if got := goes("", "gateway", 2); got != status.OK { // a metadata node's administrator
		t.Errorf("a machine of the metadata: %v", got)
	}
	now += 2 * SessionAgeNs
	open("host/host-1", "later")
	left := 0
	c.kv.Scan(key(tOwned), nil, func(_, _ []byte) bool { left++; return true })
	if n := u64(c.kv.Get(key(tMeta, "sessions"))); left != 1 || n != 1 {
		t.Errorf("after their time %d sessions are open, and %d have an owner", n, left)
	}
}

// From version 7, a tenant cannot multiply its sessions by the number of its users.
func TestTenantUsersShareSessions(t *testing.T) {
	for format, want := range map[uint32]status.Kind{6: status.OK, 7: status.Expired} {
		c := newCluster(t)
		c.raw(&pb.Command{Op: &pb.Command_Housekeeping{Housekeeping: &pb.Housekeeping{Format: format}}})
		now := int64(1)
		send := func(owner string, cmd *pb.Command) status.Kind {
			now++
			cmd.Owner, cmd.ClockNs, cmd.TimeUnixNs = owner, now, now
			return status.Kind(c.raw(cmd).Status)
		}
		open := func(owner, session string) {
			send(owner, &pb.Command{Session: session, Op: &pb.Command_OpenSession{OpenSession: &pb.OpenSession{}}})
		}
		use := func(owner, session string) status.Kind {
			cmd := create(session)
			cmd.Session, cmd.Seq = session, 1
			return send(owner, cmd)
		}
		open("tenant/acme2/cy", "other")
		for i := range MaxOwned + 1 {
			open(fmt.Sprint("tenant/acme/u", i%2), fmt.Sprint("a", i))
		}
		if got := use("tenant/acme/u0", "a0"); got != want {
			t.Errorf("version %d, the tenant's oldest session: %v, want %v", format, got, want)
		}
		if got := use("tenant/acme2/cy", "other"); got != status.OK {
			t.Errorf("version %d, another tenant's session: %v", format, got)
		}
	}
}
