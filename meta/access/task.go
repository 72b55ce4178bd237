// This file identifies the calls of tasks, and says who may create which task. The scope of a task
// is checked against the state (meta/state/task_authorization.go).

package access

import (
	"context"
	"fmt"
	"strings"

	"google.golang.org/grpc/metadata"

	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// taskKinds maps the kinds of tasks to the roles that may create them besides administrators. The
// metadata cannot read a task's arguments, and a worker reaches whatever its host reaches. So a kind
// whose arguments can name an address or a path must not be listed here.
var taskKinds = map[string]Role{
	"backup":     own,
	"restore":    own,
	"flatten":    own,
	"rekey":      own,
	"survey":     own,
	"sweep":      own,
	"vm-backup":  own,
	"vm-restore": own,

	"restore-in-place":  own,
	"vm-backup-without": own,
}

// checkNewTask refuses a task that would do what its creator may not.
func checkNewTask(p keyring.Peer, t *pb.Task) error {
	switch role := RoleOf(p); {
	case t == nil || role&Admin != 0:
	case taskKinds[t.Kind]&role == 0:
		return status.Errorf(status.Permission, "%s may not start a task of kind %q: ask an administrator", p.Name, t.Kind)
	case t.Scope.GetMetadata():
		return status.Errorf(status.Permission, "%s may not back up the metadata: ask an administrator", p.Name)
	}
	return nil
}

// HideArguments removes from tasks the arguments that the caller may not read. An address may contain
// a password, so only administrators see those of the kinds that only they can create. A worker gets
// its arguments when it begins an attempt.
func HideArguments(p keyring.Peer, tasks ...*pb.Task) {
	for _, t := range tasks {
		if t != nil && t.Policy == "" && taskKinds[t.Kind] == 0 && RoleOf(p)&Admin == 0 {
			t.Arguments = nil
		}
	}
}

// taskHeader names the attempt in calls to hosts. Requests to the metadata service have a field for
// it, because the state machine needs it too.
const taskHeader = "cairn-task"

// AsTask returns a context whose calls to hosts are those of a task.
func AsTask(ctx context.Context, at *pb.TaskAttempt) context.Context {
	return metadata.AppendToOutgoingContext(ctx, taskHeader, fmt.Sprintf("%d.%d", at.Id, at.Attempt))
}

// CallingTask returns the attempt that a call to a host claims to come from, or nil. A malformed
// header yields an attempt that never runs.
func CallingTask(ctx context.Context) *pb.TaskAttempt {
	values := metadata.ValueFromIncomingContext(ctx, taskHeader)
	if len(values) == 0 {
		return nil
	}
	at := &pb.TaskAttempt{}
	if _, err := fmt.Sscanf(values[0], "%d.%d", &at.Id, &at.Attempt); err != nil {
		return &pb.TaskAttempt{}
	}
	return at
}

// checkCall is Check for a call that may be a task's. Only a host can act as a task. It may then
// also ask for what an operator may do; the service checks the task's scope before it does that.
func checkCall(ctx context.Context, method string, req any) error {
	p, name := keyring.Caller(ctx), nameOf(method, req)
	var at *pb.TaskAttempt
	switch r := req.(type) {
	case *pb.Command:
		at = r.Task
	case *pb.QueryRequest:
		at = r.Task
	case *pb.BackupRequest:
		at = r.Task
	default:
		if strings.HasPrefix(name, "HostControl/") {
			at = CallingTask(ctx)
		}
	}
	_, query := req.(*pb.QueryRequest)
	switch {
	case at == nil:
	case RoleOf(p)&Host == 0:
		return status.Errorf(status.Permission, "%s may not act as a task: only hosts run tasks", p.Name)
	case name == "Meta/Backup", name == "Meta/Do/remove_store", name == "HostControl/ReleaseStore", name == "HostControl/MeasureVolume",
		!query && rights()[name]&Operator != 0:
		return nil
	}
	return Check(p, method, req)
}
