package state

import (
	"encoding/hex"
	"os"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
)

// The tasks of state version 7 stay usable. In the fixture, task 1 runs on host-2 and owns volumes, a
// VM and a snapshot. Task 2 waits with the lock on v, which the queued task 3 needs, and task 4 was
// cancelled.
func TestTasksOfStateVersion7(t *testing.T) {
	c := clusterFrom(t, "testdata/tasks-state7.txt")
	if on, due := TasksOn(c.kv, "host-2"), DueTasks(c.kv, 0); len(on) != 1 || on[0].Id != 1 || len(due) != 1 || activeTasks(c.kv, "") != 3 {
		t.Fatalf("running: %v; due: %v", on, due)
	}
	c.taskIs(2, taskWaiting)
	c.taskIs(4, taskCancelled)
	if lock := TaskBlocked(c.kv, c.taskIs(3, taskQueued), nil); LockHolder(c.kv, lock) != 2 {
		t.Errorf("task 3 waits for the lock %q", lock)
	}
	c.ok(cancelOf(1))
	if vs := Volumes(c.kv); len(vs) != 1 || snapshot(vs[0], "tasks") != nil || len(VMs(c.kv)) != 0 || c.ok(newTaskOf(nil)).Task.Id != 5 {
		t.Errorf("the cancelled task has left %v and %v", vs, VMs(c.kv))
	}
}

// clusterFrom loads a state from lines of the form key=value, both in hex.
func clusterFrom(t *testing.T, file string) *cluster {
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	c := &cluster{t: t, kv: NewMem()}
	for line := range strings.Lines(string(text)) {
		k, v, _ := strings.Cut(strings.TrimSpace(line), "=")
		c.kv.Set(fromHex(t, k), fromHex(t, v))
	}
	c.raw(&pb.Command{Session: "s", Op: &pb.Command_OpenSession{OpenSession: &pb.OpenSession{}}})
	return c
}

func fromHex(t *testing.T, s string) []byte {
	b, err := hex.DecodeString(s)
	if err != nil {
		t.Fatal(err)
	}
	return b
}
