// This file restricts the requests of tasks to their scope, answers queries about tasks, and makes
// a task start and stop without waiting for a heartbeat.

package server

import (
	"cmp"
	"context"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/access"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// asTask calls f with the task of an attempt, if that is running on the caller's host.
func (s *Server) asTask(ctx context.Context, at *pb.TaskAttempt, f func(state.KV, *pb.Task) error) error {
	host, _ := s.hostOf(ctx)
	var bad error
	err := s.fsm.read(func(kv state.KV) {
		var task *pb.Task
		if task, bad = state.TaskOf(kv, at, host); bad == nil {
			bad = f(kv, task)
		}
	})
	return cmp.Or(err, bad)
}

// authorize refuses a command about something that is not the caller's: as a task, a tenant's user
// or a host.
func (s *Server) authorize(ctx context.Context, t *term, cmd *pb.Command) error {
	tenant := access.TenantOf(keyring.Caller(ctx))
	cmd.NotAdmin, cmd.ByTenant = access.RoleOf(keyring.Caller(ctx))&access.Admin == 0, tenant != ""
	if task := cmd.GetCreateTask().GetTask(); task != nil {
		task.Tenant = tenant
	}
	if cmd.Task == nil {
		if err := s.narrow(tenant, t, cmd); err != nil {
			return err
		}
		return cmp.Or(s.authorizePolicy(ctx, cmd), s.authorizeHost(ctx, t, cmd))
	}
	err := s.asTask(ctx, cmd.Task, func(kv state.KV, task *pb.Task) error {
		tenant, cmd.ByTenant = state.ActsAsTenant(task, cmd), task.Tenant != ""
		return state.TaskMay(kv, task, cmd)
	})
	if err != nil {
		return err
	}
	return s.narrow(tenant, t, cmd)
}

// hideFromTask removes other tenants' figures from a result for a tenant's task, whose errors its
// users read.
func (s *Server) hideFromTask(at *pb.TaskAttempt, res *pb.Result) {
	if at == nil || res.Status == 0 {
		return
	}
	_ = s.fsm.read(func(kv state.KV) { // if the state cannot be read, the task cannot report the error either
		if tenant := state.TaskByID(kv, at.Id).GetTenant(); tenant != "" {
			state.TheirResult(tenant, res)
		}
	})
}

// viewer returns the tenant whose view answers a query, or "". It refuses an attempt that has
// ended. A tenant's task sees only the tenant's objects, but also the hosts and its repository.
func (s *Server) viewer(ctx context.Context, req *pb.QueryRequest) (tenant string, err error) {
	if req.Task == nil {
		return tenantOf(ctx, req), nil
	}
	err = s.asTask(ctx, req.Task, func(_ state.KV, task *pb.Task) error {
		if !req.GetHosts() && req.GetRepositories() == nil {
			tenant = task.Tenant
		}
		return nil
	})
	return tenant, err
}

// giveForTask assigns a volume to a host at a task's request.
func (s *Server) giveForTask(ctx context.Context, t *term, at *pb.TaskAttempt, op *pb.GiveVolume) error {
	return s.asTask(ctx, at, func(kv state.KV, task *pb.Task) error {
		if err := state.TaskMayGive(kv, task, op); err != nil {
			return err
		}
		return t.Give(kv, op, linux.SinceBoot())
	})
}

// mayBackUp refuses a backup of the metadata to a task that was not created for it.
func (s *Server) mayBackUp(ctx context.Context, at *pb.TaskAttempt) error {
	if at == nil {
		return nil
	}
	if _, err := s.serving(); err != nil {
		return err
	}
	return s.asTask(ctx, at, func(_ state.KV, task *pb.Task) error { return state.TaskMayBackUp(task) })
}

func (t *term) answerTasks(kv state.KV, q *pb.TaskQuery, rep *pb.QueryReply) ([]*state.Rows, error) {
	rep.TasksPaused = state.TasksPaused(kv)
	explain := t.TaskExplainer(linux.SinceBoot())
	if q.GetId() == 0 {
		return []*state.Rows{state.TaskRows(q.GetActive(), explain)}, nil
	}
	task := state.TaskByID(kv, q.Id)
	if task == nil {
		return nil, state.NoTask(q.Id)
	}
	explain(kv, task)
	rep.Tasks = []*pb.Task{task}
	return nil, nil
}

// taskParts hides arguments in a streamed list of tasks.
type taskParts struct{ pb.Meta_PartsServer }

// Send implements pb.Meta_PartsServer. Each part is a complete message.
func (p taskParts) Send(part *pb.ReplyPart) error {
	rep := &pb.QueryReply{}
	err := proto.Unmarshal(part.Reply, rep)
	if err == nil {
		access.HideArguments(keyring.Caller(p.Context()), rep.Tasks...)
		part.Reply, err = proto.Marshal(rep)
	}
	if err != nil {
		return status.Errorf(status.Internal, "cannot encode the reply: %w", err)
	}
	return p.Meta_PartsServer.Send(part)
}

// tasksChanged wakes the leader after a command that may have queued a task or freed a slot, and
// tells hosts about the attempts that they are to start or stop.
func (s *Server) tasksChanged(cmd *pb.Command, res *pb.Result) {
	told := map[string]bool{"": true}
	tell := func(host string) {
		if !told[host] {
			told[host] = true
			go s.notifyHost(host)
		}
	}
	for _, as := range cmd.GetAssignTasks().GetAssignments() {
		tell(as.Host)
	}
	if cmd.GetCancelTask() != nil {
		tell(res.GetTask().GetHost())
	}
	update := cmd.GetUpdateTask()
	ends := update != nil && (update.Begin && res.GetStatus() != 0 || !update.Begin && update.State != pb.TaskState_TASK_STATE_RUNNING)
	if ends || update == nil && res.GetTask() != nil || cmd.GetResumeTasks() != nil {
		select {
		case s.kickTasks <- struct{}{}:
		default:
		}
	}
}
