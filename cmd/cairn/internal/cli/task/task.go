// Package task implements `cairn task`.
package task

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/ids"
)

// Command returns `cairn task`.
func Command(c *command.Cluster) *cobra.Command {
	return command.Group(&cobra.Command{
		Use: "task", Short: "Follow and cancel long operations that run in the cluster",
		Long: `Follow and cancel tasks: backups, restores, imports, flattens, rekeys and the runs of policies.

A task runs on one of the hosts. It continues if its command loses the terminal, and resumes on another
host if its own fails. Commands that start a task wait for it, unless you add --detach.`,
	}, list(c), show(c), wait(c), cancel(c), resume(c))
}

// endedShown is the number of ended tasks that a list has without --all.
const endedShown = 20

func list(c *command.Cluster) *cobra.Command {
	var out output.Flag
	var all bool
	cmd := out.On(&cobra.Command{
		Use: "ls", Short: "List tasks with their progress", Args: cobra.NoArgs,
		Long:    fmt.Sprintf("List all unfinished tasks and the %d that ended last, oldest first.", endedShown),
		Example: "  cairn task ls\n  cairn task ls --all -o json",
		RunE: c.Run(command.Wait, func(ctx context.Context, s *admin.Session, _ []string) error {
			tasks, err := admin.Tasks(s).List(ctx)
			if err != nil {
				return err
			}
			if !all {
				tasks = admin.RecentTasks(tasks, endedShown)
			}
			l := out.List("ID", "TASK", "STATE", "PROGRESS", "HOST", "CREATED")
			for _, t := range tasks {
				v := admin.ViewTask(t)
				l.Add(v, fmt.Sprint(v.ID), v.What, v.State, progress(v), units.Dash(v.Host), v.Began.Format(time.RFC3339))
			}
			return l.End(nil)
		}),
	})
	cmd.Flags().BoolVar(&all, "all", false, "include all ended tasks that the cluster remembers")
	return cmd
}

// progress formats how far a task has come.
func progress(v admin.TaskView) string {
	switch {
	case v.TotalBytes > 0:
		return fmt.Sprintf("%d%% of %s", int(100*float64(min(v.DoneBytes, v.TotalBytes))/float64(v.TotalBytes)), ids.FormatSize(v.TotalBytes))
	case v.DoneBytes > 0:
		return ids.FormatSize(v.DoneBytes)
	case v.State == "done":
		return "100%"
	}
	return "-"
}

// withID returns a RunE for a command whose first argument is a task's id.
func withID(c *command.Cluster, timeout time.Duration, f func(ctx context.Context, s admin.TaskService, id uint64) error) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		id, err := strconv.ParseUint(args[0], 10, 64)
		if err != nil {
			return command.Usagef("%q is not a valid task id: `cairn task ls` lists them", args[0])
		}
		return c.With(cmd.Context(), timeout, func(ctx context.Context, s *admin.Session) error { return f(ctx, admin.Tasks(s), id) })
	}
}

func show(c *command.Cluster) *cobra.Command {
	var out output.Flag
	return out.On(&cobra.Command{
		Use: "show ID", Short: "Show a task with its progress and messages", Args: cobra.ExactArgs(1),
		Example: "  cairn task show 12",
		RunE: withID(c, command.Wait, func(ctx context.Context, s admin.TaskService, id uint64) error {
			t, err := s.Get(ctx, id)
			if err != nil {
				return err
			}
			v := admin.ViewTask(t)
			return out.Show(v, nil, details(v))
		}),
	})
}

func details(v admin.TaskView) (rows [][]string) {
	add := func(name, value string) {
		if value != "" && value != "-" {
			rows = append(rows, []string{name, value})
		}
	}
	add("task", fmt.Sprintf("%d: %s", v.ID, v.What))
	add("state", v.State)
	add("reason", v.Reason)
	add("progress", progress(v))
	if v.Attempt > 0 {
		add("host", fmt.Sprintf("%s, attempt %d", v.Host, v.Attempt))
	}
	add("created", v.Began.Format(time.RFC3339))
	add("duration", (time.Duration(v.TookMs) * time.Millisecond).Round(time.Second).String())
	if v.Policy == "" {
		add("user", v.Who)
	}
	add("policy", v.Policy)
	add("tenant", v.Tenant)
	for _, line := range v.Log {
		add("log", line)
	}
	return rows
}

func wait(c *command.Cluster) *cobra.Command {
	var out output.Flag
	var timeout time.Duration
	cmd := out.On(&cobra.Command{
		Use: "wait ID", Short: "Wait until a task ends, and show its progress", Args: cobra.ExactArgs(1),
		Long: `Wait until a task ends, and show its messages and progress. The exit status is 0 only if the task
is done. Ctrl-C and --timeout end the wait, but not the task.`,
		Example: "  cairn task wait 12\n  cairn task wait \"$(cairn volume flatten vm1 --detach)\" --timeout 2h",
		RunE: func(cmd *cobra.Command, args []string) error {
			return withID(c, cmp.Or(timeout, command.Long), func(ctx context.Context, s admin.TaskService, id uint64) error {
				t, err := s.Wait(ctx, id)
				if t == nil {
					return err
				}
				if err == nil {
					command.Say("task %d is done", id)
				}
				return errors.Join(err, out.Result(admin.ViewTask(t), ""))
			})(cmd, args)
		},
	})
	units.SpanVar(cmd.Flags(), &timeout, "timeout", 0, "longest time to wait (default: no limit)")
	return cmd
}

func cancel(c *command.Cluster) *cobra.Command {
	var out output.Flag
	return out.On(&cobra.Command{
		Use: "cancel ID", Short: "Cancel a task, and remove what it has created", Args: cobra.ExactArgs(1),
		Annotations: command.Acts(),
		Long: `Cancel a task, and remove the volumes, VMs and snapshots that it has created so far. This also works
while the task's host is down. A rekey that has already changed the key finishes in the background.`,
		Example: "  cairn task cancel 12",
		RunE: withID(c, command.Wait, func(ctx context.Context, s admin.TaskService, id uint64) error {
			if err := s.Cancel(ctx, id); err != nil {
				return err
			}
			if command.Say("task %d is cancelled", id); !out.JSON() {
				return nil
			}
			t, err := s.Get(ctx, id)
			if err != nil {
				return err
			}
			return out.Result(admin.ViewTask(t), "")
		}),
	})
}

func resume(c *command.Cluster) *cobra.Command {
	var out output.Flag
	return out.On(&cobra.Command{
		Use: "resume", Short: "Resume tasks and policies after a metadata restore", Args: cobra.NoArgs,
		Annotations: command.Acts(),
		Long: `Resume the tasks and policies that "cairn meta restore" has paused.

Do this only if the original cluster no longer runs. Otherwise both would write to the same backup
repositories, and expire each other's backups.`,
		Example: "  cairn task resume",
		RunE: c.Run(command.Wait, func(ctx context.Context, s *admin.Session, _ []string) error {
			r, err := admin.Tasks(s).Resume(ctx)
			if err != nil {
				return err
			}
			if r.WasPaused {
				command.Say("tasks and policies are resumed")
			} else {
				command.Say("tasks and policies are not paused")
			}
			return out.Result(r, "")
		}),
	})
}
