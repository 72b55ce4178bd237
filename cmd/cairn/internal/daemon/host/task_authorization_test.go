package host

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"testing"

	"github.com/cairnstore/cairn/chunk/gateway"
	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/meta/state"
	nbdclient "github.com/cairnstore/cairn/nbd/client"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// hangingTask returns a task that has begun, and waits for a download that never ends.
func hangingTask(t *testing.T, admin *client.Client, scope *pb.TaskScope) *pb.Task {
	ctx := t.Context()
	web := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { <-ctx.Done() }))
	t.Cleanup(web.Close)
	eventually(t, "both hosts send heartbeats", func() bool {
		all, err := admin.Hosts(ctx)
		return err == nil && all[0].LastSeenMs >= 0 && all[0].Up && all[1].LastSeenMs >= 0
	})
	res, err := admin.Do(ctx, &pb.Command{Op: &pb.Command_CreateTask{CreateTask: &pb.CreateTask{Task: &pb.Task{Kind: "import", Scope: scope,
		Arguments: fmt.Appendf(nil, `{"name": "never", "url": %q}`, web.URL)}}}})
	if err != nil {
		t.Fatal(err)
	}
	task := res.Task
	eventually(t, "the task begins", func() bool {
		rep, err := admin.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Tasks{Tasks: &pb.TaskQuery{Id: task.Id}}})
		if err != nil {
			t.Fatal(err)
		}
		task = rep.Tasks[0]
		return task.Begun
	})
	return task
}

// The test calls a host in the name of a task that runs on the other one.
func TestHostsServeTasksWithinTheirScope(t *testing.T) {
	admin, hosts := startHosts(t, 2)
	ctx := t.Context()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	create := func(c *client.Client, name string) uint64 {
		res, err := c.Do(ctx, &pb.Command{Op: &pb.Command_CreateVolume{CreateVolume: &pb.CreateVolume{Name: name, SizeBytes: 1 << 20, Replicas: 2}}})
		must(err)
		return res.Volume.Id
	}
	eventually(t, "the state version rises", func() bool { return admin.Nodes(ctx)[0].FormatInUse == state.Format })
	scope := &pb.TaskScope{ReadVolumes: []uint64{create(admin, "read")}, Creates: true}
	create(admin, "other")
	must(serve(t, admin, "read", "host-1").Close()) // so the task runs there
	task := hangingTask(t, admin, scope)
	own, far := hosts[0], hosts[1]
	if task.Host != own.cfg.Name {
		own, far = far, own
	}
	as := func(h *Host, at *pb.TaskAttempt) *client.Client {
		c := client.New(client.Config{Addrs: h.cfg.Meta, Keys: h.keys, Task: at})
		t.Cleanup(func() { must(c.Close()) })
		return c
	}
	at := &pb.TaskAttempt{Id: task.Id, Attempt: task.Attempt}
	worker := as(own, at)
	target, err := admin.Host(ctx, far.cfg.Name)
	must(err)
	borrow := func(c *client.Client, volume string, want status.Kind) string {
		t.Helper()
		conn, err := c.DialHost(target.Host)
		must(err)
		t.Cleanup(func() { must(conn.Close()) })
		st, err := pb.NewHostControlClient(conn).BorrowVolume(ctx)
		must(err)
		must(st.Send(&pb.BorrowRequest{Volume: volume}))
		rep, err := st.Recv()
		if got := max(status.Of(err), status.Kind(rep.GetStatus())); got != want {
			t.Fatalf("borrowing %s: %v %v, want %v", volume, rep, err, want)
		}
		return rep.GetUri()
	}

	create(worker, "new")
	borrow(as(own, nil), "new", status.Permission)
	borrow(as(far, at), "new", status.Permission)
	borrow(worker, "other", status.Permission)
	dev, err := nbdclient.Dial(ctx, borrow(worker, "new", status.OK), nil)
	must(err)
	defer func() { _ = dev.Close() }() // its volume is gone by then
	_, err = dev.WriteAt(make([]byte, 4096), 0)
	must(err)
	borrow(admin, "new", status.Held)
	for _, h := range hosts {
		if err := client.TellHost(ctx, admin, h.cfg.Name, pb.HostControlClient.AttachVolume, &pb.AttachVolumeRequest{Volume: "new", Takeover: true, Force: true}); status.Of(err) != status.Held {
			t.Errorf("a user attaches the unfinished volume on %s: %v", h.cfg.Name, err)
		}
	}
	must(client.TellHost(ctx, worker, "host-1", pb.HostControlClient.VolumeStats, &pb.VolumeRef{Volume: "read"}))
	if err := client.TellHost(ctx, worker, "host-1", pb.HostControlClient.DetachVolume, &pb.DetachVolumeRequest{Volume: "read"}); status.Of(err) != status.Permission {
		t.Errorf("the task detaches a user's volume: %v", err)
	}

	_, err = admin.Do(ctx, &pb.Command{Op: &pb.Command_CancelTask{CancelTask: &pb.CancelTask{Id: task.Id}}})
	must(err)
	borrow(worker, "new", status.Fenced)
	eventually(t, "the host stops serving the removed volume", func() bool {
		_, err := dev.ReadAt(make([]byte, 4096), 0)
		return err != nil && !slices.ContainsFunc(far.gw.Volumes(), func(v *gateway.Volume) bool { return v.Name() == "new" && v.State() != volume.Ended })
	})
}
