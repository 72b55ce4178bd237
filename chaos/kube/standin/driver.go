package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync/atomic"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials/insecure"
)

// connectTimeout is how long the attacher and the registrar wait for the driver's socket.
const connectTimeout = 30 * time.Second

var (
	errConnectionLost = errors.New("lost the connection to the driver")
	errNotReady       = errors.New("the driver is not ready")
)

// connect waits until the socket accepts a connection; a timeout of 0 means no limit. If lost is not
// nil, it is called instead of connecting a second time.
func connect(ctx context.Context, socket string, timeout time.Duration, lost func(error)) (*grpc.ClientConn, error) {
	if timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, timeout)
		defer cancel()
	}
	var connected atomic.Bool
	dial := func(ctx context.Context, _ string) (net.Conn, error) {
		if lost != nil && connected.Load() {
			lost(errConnectionLost)
			return nil, errConnectionLost
		}
		c, err := new(net.Dialer).DialContext(ctx, "unix", strings.TrimPrefix(socket, "unix://"))
		connected.Store(err == nil)
		return c, err
	}
	retry := backoff.DefaultConfig
	retry.MaxDelay = time.Second
	conn, err := grpc.NewClient("passthrough:///localhost", grpc.WithContextDialer(dial), grpc.WithIdleTimeout(0),
		grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithConnectParams(grpc.ConnectParams{Backoff: retry}))
	if err != nil {
		return nil, err
	}
	for state := conn.GetState(); state != connectivity.Ready; state = conn.GetState() {
		conn.Connect()
		if !conn.WaitForStateChange(ctx, state) {
			conn.Close()
			return nil, fmt.Errorf("connecting to %s: %w", socket, context.Cause(ctx))
		}
	}
	return conn, nil
}

func probe(ctx context.Context, conn *grpc.ClientConn, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	answer, err := csi.NewIdentityClient(conn).Probe(ctx, &csi.ProbeRequest{})
	if err == nil && answer.Ready != nil && !answer.Ready.Value {
		return errNotReady
	}
	return err
}

func driverName(ctx context.Context, conn *grpc.ClientConn, timeout time.Duration) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	info, err := csi.NewIdentityClient(conn).GetPluginInfo(ctx, &csi.GetPluginInfoRequest{})
	if err != nil {
		return "", fmt.Errorf("asking for the driver's name: %w", err)
	}
	if info.Name == "" {
		return "", errors.New("the driver has no name")
	}
	return info.Name, nil
}

// sleep reports whether ctx outlasted d.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
	return ctx.Err() == nil
}
