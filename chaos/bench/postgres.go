// This file runs PostgreSQL and pgbench on ext4 on a disk.

package bench

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/chaos/rig/testbed"
	"github.com/cairnstore/cairn/chaos/rig/traffic"
	"github.com/cairnstore/cairn/proto/status"
)

// postgres is a database server that listens only on a Unix socket.
type postgres struct {
	programs string              // the directory of PostgreSQL's binaries
	user     *syscall.Credential // it refuses to run as root
	dir      string              // for its socket and logs; the disk is mounted below it
}

// findPostgres returns a server that is not started.
func findPostgres() (p postgres, err error) {
	dirs, _ := filepath.Glob("/usr/lib/postgresql/*/bin") // the pattern is valid
	dirs = append(dirs, filepath.SplitList(os.Getenv("PATH"))...)
	for _, program := range []string{"initdb", "postgres", "pg_isready", "pgbench"} {
		dirs = slices.DeleteFunc(dirs, func(dir string) bool {
			_, err := exec.LookPath(dir + "/" + program)
			return err != nil
		})
	}
	if len(dirs) == 0 {
		return p, status.Errorf(status.NotFound, "the benchmark needs PostgreSQL and pgbench; install them with `apt-get install postgresql`, or select other workloads with --only")
	}
	nobody, err := user.Lookup("nobody")
	if err != nil {
		return p, fmt.Errorf("cannot find a user for PostgreSQL: %w", err)
	}
	p = postgres{programs: dirs[0], user: &syscall.Credential{}}
	_, err = fmt.Sscan(nobody.Uid+" "+nobody.Gid, &p.user.Uid, &p.user.Gid)
	return p, err
}

func (p *postgres) disk() string { return filepath.Join(p.dir, "disk") }

func (p *postgres) command(ctx context.Context, program string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, filepath.Join(p.programs, program), args...)
	cmd.Dir, cmd.Env = p.dir, []string{"PGHOST=" + p.dir, "PGDATA=" + p.disk() + "/data", "PGDATABASE=postgres"}
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: p.user}
	return cmd
}

func (p *postgres) run(ctx context.Context, program string, args ...string) error {
	if out, err := p.command(ctx, program, args...).CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %s", program, err, lastLines(string(out)))
	}
	return nil
}

// start creates pgbench's tables on an empty disk. Each unit of scale takes 15 MiB.
func (p *postgres) start(ctx context.Context, bed *testbed.Bed, uri string, scale uint64) (err error) {
	if p.dir, err = os.MkdirTemp(testbed.Dir, "postgres-"); err != nil {
		return err
	}
	if err := bed.MountExport(ctx, uri, p.disk()); err != nil {
		return err
	}
	if err := errors.Join(os.Chown(p.dir, int(p.user.Uid), -1), os.Chown(p.disk(), int(p.user.Uid), -1)); err != nil {
		return err
	}
	if err := p.run(ctx, "initdb", "--no-sync", "--auth=trust"); err != nil {
		return err
	}
	// Without timed work, the server is idle while the other sides are measured.
	cmd := p.command(context.WithoutCancel(ctx), "postgres", "-k", p.dir, "--listen_addresses=", "--autovacuum=off", "--checkpoint_timeout=1d")
	log := filepath.Join(p.dir, "postgres.log")
	server, err := machines.StartDaemon(cmd, log, nil)
	if err != nil {
		return err
	}
	bed.Defer(func() error { return errors.Join(server.Signal(syscall.SIGQUIT), stopProgram(server)) }) // without a checkpoint
	wait := machines.Wait{While: server, Logs: func() string { return machines.Tails(log) }}
	if err := wait.Until(ctx, "PostgreSQL is ready", func() error { return p.run(ctx, "pg_isready") }); err != nil {
		return err
	}
	if err := p.run(ctx, "pgbench", "--initialize", "--quiet", fmt.Sprint("--scale=", scale)); err != nil {
		return err
	}
	return syncFileSystem(p.disk())
}

// bench runs pgbench's default transaction for d, rounded up to seconds. s serves the disk.
func (p *postgres) bench(ctx context.Context, s side, clients int, d time.Duration) (x sample, err error) {
	before, err := consumedBy(s)
	if err != nil {
		return x, err
	}
	cmd := p.command(ctx, "pgbench", "--no-vacuum", "--protocol=prepared", "--log", fmt.Sprint("--client=", clients), fmt.Sprint("--time=", math.Ceil(d.Seconds())))
	out, err := cmd.CombinedOutput()
	if err != nil {
		return x, fmt.Errorf("pgbench: %w: %s", err, lastLines(string(out)))
	}
	after, err := consumedBy(s)
	if err != nil {
		return x, err
	}
	log, err := os.ReadFile(fmt.Sprint(p.dir, "/pgbench_log.", cmd.Process.Pid))
	if err != nil {
		return x, err
	}
	if x, err = parsePgbench(string(out), string(log)); err != nil {
		return x, err
	}
	x.ServerCPUUs = float64(after.since(before).cpu.Microseconds()) / x.IOs
	x.ClientCPUUs = float64((cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()).Microseconds()) / x.IOs
	return x, syncFileSystem(p.disk())
}

// parsePgbench reads pgbench's report, and its log with one line for each transaction.
func parsePgbench(report, log string) (x sample, err error) {
	var l traffic.Series
	for line := range strings.Lines(log) {
		var client, number, us int
		if _, err := fmt.Sscan(line, &client, &number, &us); err != nil {
			return x, fmt.Errorf("cannot read %q in pgbench's log: %w", line, err)
		}
		l.Ms = append(l.Ms, float64(us)/1000)
	}
	_, rate, _ := strings.Cut(report, "\ntps = ")
	rate, _, _ = strings.Cut(rate, " ")
	if x.IOPerS, err = strconv.ParseFloat(rate, 64); err != nil || len(l.Ms) == 0 {
		return x, fmt.Errorf("pgbench reported no transactions: %s", lastLines(report))
	}
	slices.Sort(l.Ms)
	x.IOs, x.P99Us = float64(len(l.Ms)), l.P99Ms()*1000
	return x, nil
}
