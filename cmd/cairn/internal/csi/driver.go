// Package csi implements the Container Storage Interface (CSI) driver through which Kubernetes uses
// cairn volumes.
//
// The controller services translate CSI calls into calls of package admin. The node service formats
// and mounts devices that the machine's device service (internal/daemon/device) provides. The
// driver is not in the data path, so I/O continues when one of its pods restarts.
package csi

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	gstatus "google.golang.org/grpc/status"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/internal/retry"
	nbdserver "github.com/cairnstore/cairn/nbd/server"
	"github.com/cairnstore/cairn/proto/status"
)

// Name is the driver's name in StorageClasses and CSIDriver objects.
const Name = "csi.cairnstore.github.io"

// Config selects the CSI services that a process provides.
type Config struct {
	Endpoint string         // unix:///… URL of a socket whose name ends in .sock
	Cluster  *admin.Session // session of the controller service; nil: no controller service
	Node     string         // this machine's Kubernetes node name; "": no node service
	Device   string         // directory of this machine's device service
	Keep     time.Duration  // how long a deleted volume can be undeleted, unless its StorageClass says otherwise
	Log      *slog.Logger

	DeleteLostPods bool // see lost_pods.go; only with Cluster
}

// driver implements all CSI services.
type driver struct {
	csi.UnimplementedIdentityServer
	csi.UnimplementedControllerServer
	csi.UnimplementedGroupControllerServer
	csi.UnimplementedSnapshotMetadataServer
	csi.UnimplementedNodeServer
	cfg Config
	s   *admin.Session

	running sync.Map   // the node's operations: volume id to *operation
	faults  *retry.Set // see events.go

	limits cloneLimits
	dirty  chan struct{} // asks for a sweep

	mu   sync.Mutex // guards the fields below
	busy map[string]bool
	id   string // the cluster's ID; "": not fetched yet
}

func newDriver(cfg Config) *driver {
	return &driver{cfg: cfg, s: cfg.Cluster, faults: retry.NewSet(cfg.Log), limits: defaultCloneLimits, dirty: make(chan struct{}, 1), busy: map[string]bool{}}
}

// Run serves until ctx ends.
func Run(ctx context.Context, cfg Config, ready func()) error {
	path, is := strings.CutPrefix(cfg.Endpoint, "unix://")
	if !is || !filepath.IsAbs(path) {
		return status.Errorf(status.Invalid, "--endpoint %s is not a valid socket URL: use, for example, unix:///csi/csi.sock", cfg.Endpoint)
	}
	if err := os.Remove(path); err != nil && !errors.Is(err, os.ErrNotExist) { // left over from a previous process
		return err
	}
	l, err := nbdserver.ListenUnix(nbdserver.Socket{Path: path, Mode: 0o600}) // a caller acts with the driver's credential
	if err != nil {
		return err
	}
	d := newDriver(cfg)
	srv := grpc.NewServer(grpc.UnaryInterceptor(d.unary), grpc.StreamInterceptor(d.stream))
	csi.RegisterIdentityServer(srv, d)
	if d.s != nil {
		csi.RegisterControllerServer(srv, d)
		csi.RegisterGroupControllerServer(srv, d)
		csi.RegisterSnapshotMetadataServer(srv, d)
		sweeping, stop := context.WithCancel(ctx)
		var sweeper sync.WaitGroup
		sweeper.Go(func() { d.keepSweeping(sweeping) })
		if cfg.DeleteLostPods {
			sweeper.Go(func() {
				(&lostPods{api: serviceAccountDir, log: cfg.Log, faults: d.faults, every: time.Second}).run(sweeping)
			})
		}
		defer sweeper.Wait()
		defer stop()
	}
	if cfg.Node != "" {
		csi.RegisterNodeServer(srv, d)
		go d.releaseUnwanted(ctx)
	}
	go d.reportFaults(ctx)
	defer context.AfterFunc(ctx, srv.Stop)()
	ready()
	if err := srv.Serve(l); !errors.Is(err, grpc.ErrServerStopped) { // stopped before it began to serve
		return err
	}
	return nil
}

// callWait is the maximum duration of a call.
const callWait = 2 * time.Minute

// unary applies the timeout, converts errors to CSI status codes and logs them.
func (d *driver) unary(ctx context.Context, req any, info *grpc.UnaryServerInfo, next grpc.UnaryHandler) (any, error) {
	ctx, cancel := context.WithTimeout(ctx, callWait)
	defer cancel()
	rep, err := next(ctx, req)
	if err == nil {
		return rep, nil
	}
	err = toGRPCError(err)
	d.cfg.Log.Info("refused", "call", filepath.Base(info.FullMethod), "why", err)
	return nil, err
}

func (d *driver) stream(srv any, ss grpc.ServerStream, _ *grpc.StreamServerInfo, next grpc.StreamHandler) error {
	if err := next(srv, ss); err != nil {
		return toGRPCError(err)
	}
	return nil
}

// codeOf maps error kinds to the gRPC codes that the CSI specification requires.
var codeOf = map[status.Kind]codes.Code{
	status.Invalid: codes.InvalidArgument, status.TooBig: codes.OutOfRange, status.NotFound: codes.NotFound, status.Exists: codes.AlreadyExists,
	status.Held: codes.FailedPrecondition, status.Fenced: codes.FailedPrecondition, status.Conflict: codes.Aborted, status.NoSpace: codes.ResourceExhausted,
	status.Permission: codes.PermissionDenied, status.Unsupported: codes.FailedPrecondition, status.Unavailable: codes.Unavailable,
	status.Unknown: codes.Unavailable, status.Shutdown: codes.Unavailable, status.Timeout: codes.DeadlineExceeded,
}

// toGRPCError gives an error its code. Kubernetes shows the message in events.
func toGRPCError(err error) error {
	if _, is := err.(interface{ GRPCStatus() *gstatus.Status }); is {
		return err
	}
	code, ok := codeOf[status.Of(err)]
	if !ok {
		code = codes.Internal
	}
	return gstatus.Error(code, status.Plain(err))
}

// tryLock admits one call at a time for each name, and returns Aborted for any other.
func (d *driver) tryLock(name string) (leave func(), err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.busy[name] {
		return nil, gstatus.Errorf(codes.Aborted, "an operation on %s is already in progress", name)
	}
	d.busy[name] = true
	return func() {
		d.mu.Lock()
		defer d.mu.Unlock()
		delete(d.busy, name)
	}, nil
}

// lock is like tryLock, but waits for its turn.
func (d *driver) lock(ctx context.Context, name string) (leave func(), err error) {
	for {
		if leave, err = d.tryLock(name); err == nil || linux.Sleep(ctx, pollEvery) != nil {
			return leave, err
		}
	}
}

// missing returns the error for a request that lacks a required field.
func missing(what string) error {
	return gstatus.Errorf(codes.InvalidArgument, "the request has no %s", what)
}
