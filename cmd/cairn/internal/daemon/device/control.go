package device

import (
	"context"
	"errors"
	"net"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/cairnstore/cairn/internal/linux"
	nbdserver "github.com/cairnstore/cairn/nbd/server"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// control implements the DeviceControl gRPC service. Any local process that can open the socket has
// full access.
type control struct {
	pb.UnimplementedDeviceControlServer
	s *Service
}

// Run runs the service until ctx ends.
func Run(ctx context.Context, cfg Config, ready func()) error {
	lock, err := awaitDir(ctx, cfg.Dir)
	if err != nil {
		return err
	}
	err = serve(cfg, func(s *Service) {
		ready()
		if cfg.WhileUsed {
			s.awaitUnused(ctx)
		} else {
			<-ctx.Done()
		}
	})
	return errors.Join(err, lock.Close())
}

// serve runs a service until during returns. The caller has locked the directory.
func serve(cfg Config, during func(*Service)) error {
	s, err := New(cfg)
	if err != nil {
		return err
	}
	l, err := nbdserver.ListenUnix(nbdserver.Socket{Path: ControlSocket(cfg.Dir), Mode: 0o600})
	if err != nil {
		return errors.Join(err, s.Close())
	}
	srv := grpc.NewServer(grpc.Creds((*keyring.Ring)(nil).Credentials("")), grpc.UnaryInterceptor(s.audit.Unary))
	pb.RegisterDeviceControlServer(srv, &control{s: s})
	go func() {
		during(s)
		finish := time.AfterFunc(callsWait, srv.Stop)
		defer finish.Stop()
		srv.GracefulStop()
	}()
	if err = srv.Serve(keyring.AsLocal(l)); errors.Is(err, grpc.ErrServerStopped) {
		err = nil
	}
	return errors.Join(err, s.Close())
}

// callsWait is how long a stopping service lets the calls in progress finish.
const callsWait = 2 * time.Second

// unusedFor is how long a service that was started on demand keeps running without a volume.
const unusedFor = 10 * time.Second

func (s *Service) awaitUnused(ctx context.Context) {
	for used := time.Now(); time.Since(used) < unusedFor && linux.Sleep(ctx, time.Second) == nil; {
		if !s.idle() {
			used = time.Now()
		}
	}
}

func (c *control) reply(a *attachment, err error) *pb.DeviceReply {
	rep := &pb.DeviceReply{}
	if err != nil {
		rep.Status, rep.Detail = uint32(status.Of(err)), err.Error()
	}
	if a != nil && err == nil {
		c.s.mu.Lock()
		defer c.s.mu.Unlock()
		rep.Device = c.s.view(a)
	}
	return rep
}

// AttachDevice implements pb.DeviceControlServer.
func (c *control) AttachDevice(ctx context.Context, r *pb.AttachDeviceRequest) (*pb.DeviceReply, error) {
	a, err := c.s.attach(ctx, r)
	if err == nil && r.Block {
		err = c.s.block(ctx, a)
	}
	if err == nil && r.Refresh {
		err = c.s.grown(ctx, a)
	}
	return c.reply(a, err), nil
}

// DetachDevice implements pb.DeviceControlServer.
func (c *control) DetachDevice(ctx context.Context, r *pb.DetachDeviceRequest) (*pb.DeviceReply, error) {
	return c.reply(nil, c.s.detach(ctx, r.Volume, r.Force)), nil
}

// ListDevices implements pb.DeviceControlServer. Detail has a line for each fault that the service works around.
func (c *control) ListDevices(ctx context.Context, _ *pb.ListDevicesRequest) (*pb.ListDevicesReply, error) {
	return &pb.ListDevicesReply{Devices: c.s.devices(), Cluster: c.s.cluster(ctx), Detail: c.s.faults()}, nil
}

// Locate implements pb.DeviceControlServer.
func (c *control) Locate(ctx context.Context, r *pb.LocateRequest) (*pb.LocateReply, error) {
	at, err := c.s.locate(ctx, r.Zone)
	if err != nil {
		return &pb.LocateReply{Status: uint32(status.Of(err)), Detail: err.Error()}, nil
	}
	rep := &pb.LocateReply{Zone: at.zone}
	if len(at.hosts) > 0 {
		rep.Host = at.hosts[0]
	}
	return rep, nil
}

// Client is a client of this machine's device service.
type Client struct {
	pb.DeviceControlClient
	conn *grpc.ClientConn
}

// Close closes the connection.
func (c *Client) Close() error { return c.conn.Close() }

// Dial connects to the service in a directory. It returns status.Unavailable if none is running.
func Dial(ctx context.Context, dir string) (*Client, error) {
	path := ControlSocket(dir)
	dial := func(ctx context.Context, _ string) (net.Conn, error) {
		return (&net.Dialer{}).DialContext(ctx, "unix", path)
	}
	nc, err := dial(ctx, "")
	if err != nil {
		return nil, status.Errorf(status.Unavailable, "the device service is not running on this machine: start cairn-device.service or run `cairn device serve`; in Kubernetes, check the pod cairn-csi-device of this node (%w)", err)
	}
	if err := nc.Close(); err != nil {
		return nil, err
	}
	conn, err := grpc.NewClient("passthrough:///device", grpc.WithContextDialer(dial), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		return nil, err
	}
	return &Client{pb.NewDeviceControlClient(conn), conn}, nil
}

// Answer returns the error of a call, or the error in its reply.
func Answer(rep interface {
	GetStatus() uint32
	GetDetail() string
}, err error) error {
	if err != nil {
		return errors.Join(status.Errorf(status.Unavailable, "this machine's device service does not respond"), err)
	}
	return status.New(status.Kind(rep.GetStatus()), rep.GetDetail())
}
