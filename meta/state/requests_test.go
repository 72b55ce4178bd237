package state

import (
	"fmt"
	"testing"
	"time"

	"github.com/cairnstore/cairn/proto/pb"
)

// requestAt applies an owner's command for a numbered key at a cluster time.
func (c *cluster) requestAt(at time.Duration, owner string, key int, attempt string, op *pb.RecordRequest) *pb.Result {
	op.Key, op.Fingerprint, op.Attempt = fmt.Appendf(nil, "%032d", key), make([]byte, requestHash), []byte(attempt)
	return c.doAt(at, &pb.Command{Owner: owner, Op: &pb.Command_RecordRequest{RecordRequest: op}})
}

func (c *cluster) doAt(at time.Duration, cmd *pb.Command) *pb.Result {
	c.seq++
	cmd.Session, cmd.Seq, cmd.ClockNs = fmt.Sprint("r", c.seq), 1, int64(at)
	c.raw(&pb.Command{Session: cmd.Session, ClockNs: cmd.ClockNs, Op: &pb.Command_OpenSession{OpenSession: &pb.OpenSession{}}})
	defer endSession(c.kv, cmd.Session)
	return c.raw(cmd)
}

func TestIdempotencyKeyHasOneAttempt(t *testing.T) {
	c := newCluster(t)
	c.raise(8)
	claim := func(at time.Duration, owner, attempt string) *pb.RequestRecord {
		res := c.requestAt(at, owner, 1, attempt, &pb.RecordRequest{})
		if res.Status != 0 {
			t.Fatal(res.Detail)
		}
		return res.Request
	}
	if claim(0, "user/a", "first") != nil || claim(0, "user/b", "other") != nil || claim(RequestLease-1, "user/a", "first") != nil {
		t.Fatal("a new key, the same key of another user, or a renewal was refused")
	}
	if r := claim(RequestLease+1, "user/a", "retry"); r == nil || r.Abandoned || r.Finished {
		t.Errorf("during the first attempt: %v", r)
	}
	c.requestAt(time.Hour, "user/a", 1, "retry", &pb.RecordRequest{Release: true})
	if r := claim(time.Hour, "user/a", "retry"); !r.GetAbandoned() {
		t.Errorf("after its node has fallen silent: %v", r)
	}
	c.requestAt(time.Hour, "user/a", 1, "first", &pb.RecordRequest{Finish: true, Response: []byte("done")})
	claim(time.Hour, "user/a", "first")
	if r := claim(requestAge, "user/a", "retry"); string(r.GetResponse()) != "done" || r.Abandoned {
		t.Errorf("after it has finished: %v", r)
	}
	if r := claim(requestAge+time.Hour, "user/a", "retry"); r != nil {
		t.Errorf("a day later: %v", r)
	}
	c.requestAt(requestAge+time.Hour, "user/a", 1, "retry", &pb.RecordRequest{Release: true})
	c.kv.Scan(key(tRequest), nil, func(k, _ []byte) bool { t.Errorf("%q is left", k); return true })
}

func TestIdempotencyKeysAreBoundedForEachOwner(t *testing.T) {
	c := newCluster(t)
	c.raise(8)
	c.requestAt(0, "user/b", 0, "first", &pb.RecordRequest{Finish: true})
	for i := range maxOwnRequests + 1 {
		c.requestAt(time.Duration(i), "user/a", i, "first", &pb.RecordRequest{Finish: i > 0})
	}
	kept := func(owner string, key int) bool {
		return c.requestAt(time.Second, owner, key, "retry", &pb.RecordRequest{Release: true}).Request != nil
	}
	if !kept("user/b", 0) || !kept("user/a", 0) || kept("user/a", 1) || !kept("user/a", 2) {
		t.Error("not exactly the owner's oldest finished key was dropped")
	}
	if res := c.requestAt(0, "user/b", 1, "first", &pb.RecordRequest{Finish: true, Response: make([]byte, MaxKeptResponse+1)}); res.Status == 0 {
		t.Error("a response beyond the limit was kept")
	}
}

// In the fixture, key 1 of user/a has the response "done".
func TestRequestOfStateVersion8(t *testing.T) {
	c := clusterFrom(t, "testdata/request-state8.txt")
	if r := c.requestAt(time.Hour, "user/a", 1, "retry", &pb.RecordRequest{}).Request; string(r.GetResponse()) != "done" {
		t.Errorf("the record is %v", r)
	}
}
