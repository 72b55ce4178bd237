// This file lets users reach a backup repository through this host. Each call runs in a process of
// its own (backupops.ServeRepositoryJob), so that a hung mount cannot affect guests' I/O, and the
// repository's secrets are never in the host's memory as plaintext.

package host

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"runtime"
	"syscall"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/backupops"
	"github.com/cairnstore/cairn/internal/share"
	"github.com/cairnstore/cairn/meta/access"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// repositoryJobName is the argv[0] that makes the binary run one job, as workerName does for tasks.
const repositoryJobName = "cairn-repo"

const (
	repositoryJobQueue = 10 * time.Second // how long a call waits for another job to end
	repositoryJobExit  = 2 * time.Second  // time for a job whose caller has gone to remove its pins
)

// repositoryJobs counts the jobs' processes, including those that hang.
var (
	repositoryJobs     share.Pool
	repositoryJobLimit = share.Limit{What: "requests to repositories", Total: 8, Each: 2}
)

func init() {
	if len(os.Args) == 0 || os.Args[0] != repositoryJobName {
		return
	}
	_ = os.WriteFile("/proc/self/comm", []byte(repositoryJobName), 0) // both only help, as for the worker
	_ = os.WriteFile("/proc/self/oom_score_adj", []byte("1000"), 0)
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM, syscall.SIGPIPE)
	err := backupops.ServeRepositoryJob(ctx, os.Stdin, os.Stdout)
	if stop(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	os.Exit(0)
}

type repositoryStream = grpc.ServerStreamingServer[pb.RepositoryReply]

// ListRepository implements pb.HostControlServer.
func (c *control) ListRepository(r *pb.RepositoryCall, out repositoryStream) error {
	return c.h.callRepository(backupops.RepoList, r, nil, out)
}

// UseRepository implements pb.HostControlServer.
func (c *control) UseRepository(r *pb.RepositoryCall, out repositoryStream) error {
	what := backupops.RepositoryEvent(r)
	if what == "" {
		return c.h.callRepository(backupops.RepoUse, r, nil, out)
	}
	recorded := &recordedOutput{repositoryStream: out}
	err := c.h.callRepository(backupops.RepoUse, r, nil, recorded)
	if backupops.RepositoryJobSucceeded(&recorded.sent) {
		c.h.noteEvent(out.Context(), what)
	}
	return err
}

// SetUpRepository implements pb.HostControlServer.
func (c *control) SetUpRepository(r *pb.RepositoryCall, out repositoryStream) error {
	return c.h.callRepository(backupops.RepoSetUp, r, nil, out)
}

// AttachBackup implements pb.HostControlServer.
func (c *control) AttachBackup(st grpc.BidiStreamingServer[pb.RepositoryCall, pb.RepositoryReply]) error {
	r, err := st.Recv()
	if err != nil {
		return err
	}
	return c.h.callRepository(backupops.RepoUse, r, st.Recv, st)
}

// laterInput receives the next message of a call. It is nil if the call has only one.
type laterInput func() (*pb.RepositoryCall, error)

// feed writes a job and its later input, until the process or the call ends.
func (next laterInput) feed(to io.WriteCloser, job []byte) {
	_, err := to.Write(job)
	for err == nil && next != nil {
		var r *pb.RepositoryCall
		if r, err = next(); err == nil {
			_, err = to.Write(r.Arguments)
		}
	}
	_ = to.Close() // the process recognizes incomplete input
}

func (h *Host) callRepository(allowed backupops.RepoAccess, r *pb.RepositoryCall, later laterInput, out repositoryStream) error {
	input, err := h.repositoryJob(out.Context(), allowed, r)
	if err == nil {
		err = h.runRepositoryJob(input, later, out)
	}
	if err != nil && out.Context().Err() == nil {
		return out.Send(&pb.RepositoryReply{Status: uint32(status.Of(err)), Detail: err.Error()})
	}
	return err
}

// repositoryJob returns the input of a call's process. Only a repository that is being set up need
// not be registered.
func (h *Host) repositoryJob(ctx context.Context, allowed backupops.RepoAccess, r *pb.RepositoryCall) ([]byte, error) {
	job := backupops.RepositoryJob{Allowed: allowed, Operation: r.Operation, Request: r.Arguments, Keys: h.cfg.Wraps, HostDir: h.cfg.Dir}
	job.Admin = access.RoleOf(keyring.Caller(ctx))&access.Admin != 0
	if r.Repository != "" || allowed != backupops.RepoSetUp {
		q := &pb.RepositoryQuery{Name: r.Repository, WithSecrets: true, ForHost: h.cfg.Name}
		rep, err := h.meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Repositories{Repositories: q}})
		if err != nil {
			return nil, err
		}
		if job.Repository, err = proto.Marshal(rep.Repositories[0]); err != nil {
			return nil, err
		}
		if job.Former, err = backupops.Backups((&admin.Session{Meta: h.meta})).FormerTenants(ctx, rep.Repositories[0].Tenant); err != nil {
			return nil, err
		}
		if job.Rate, err = h.callersBandwidth(ctx); err != nil {
			return nil, err
		}
	}
	return json.Marshal(job)
}

// callersBandwidth returns the bandwidth limit of the caller's tenant, or 0.
func (h *Host) callersBandwidth(ctx context.Context) (uint64, error) {
	tenant := access.TenantOf(keyring.Caller(ctx))
	if tenant == "" {
		return 0, nil
	}
	rep, err := h.meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Tenants{Tenants: true}})
	for _, t := range rep.GetTenants() {
		if t.Name == tenant {
			return t.BytesPerSecondMax, nil
		}
	}
	return 0, err
}

// runRepositoryJob runs a process and sends its output. It returns as soon as the caller has gone,
// even if the process hangs in the kernel.
func (h *Host) runRepositoryJob(input []byte, later laterInput, out repositoryStream) error {
	ctx, cancel := context.WithCancel(out.Context())
	defer cancel()
	queued, stop := context.WithTimeout(ctx, repositoryJobQueue)
	defer stop()
	release, err := repositoryJobs.Wait(queued, keyring.CallOwner(ctx), repositoryJobLimit)
	if err != nil {
		return status.Errorf(status.Unavailable, "host %s is busy, or a mount hangs: %w", h.cfg.Name, err)
	}
	output, to, err := os.Pipe()
	if err != nil {
		release()
		return err
	}
	context.AfterFunc(ctx, func() { _ = output.Close() }) // it is only read
	go func() {
		defer release()
		var said bytes.Buffer
		cmd := exec.CommandContext(ctx, "/proc/self/exe")
		cmd.Args, cmd.Stdout, cmd.Stderr = []string{repositoryJobName, h.cfg.Name}, to, &said
		cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
		cmd.Cancel, cmd.WaitDelay = func() error { return cmd.Process.Signal(syscall.SIGTERM) }, repositoryJobExit
		runtime.LockOSThread() // Pdeathsig is sent when the starting thread ends
		defer runtime.UnlockOSThread()
		stdin, err := cmd.StdinPipe()
		if err == nil {
			go later.feed(stdin, input)
			err = cmd.Run()
		}
		if err != nil && ctx.Err() == nil {
			h.log.Error("a request to a repository has failed", "err", err, "output", said.String())
		}
		_ = to.Close() // the caller recognizes incomplete output
	}()
	return relayOutput(output, out.Send)
}

// relayBytes is the most output in one message. For a message of more than 32 KiB, gRPC clears a
// buffer of 1 MiB at both ends.
const relayBytes = 32<<10 - 16

// relayOutput sends a job's output as it arrives.
func relayOutput(output io.Reader, send func(*pb.RepositoryReply) error) error {
	for buf := make([]byte, relayBytes); ; {
		n, err := output.Read(buf)
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err == nil {
			err = send(&pb.RepositoryReply{Output: bytes.Clone(buf[:n])}) // a message must not be changed after it is sent
		}
		if err != nil {
			return err
		}
	}
}
