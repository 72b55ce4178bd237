package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"net"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/types/known/emptypb"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

const registration = "pluginregistration.Registration"

// registrarFlags declares the registrar, which tells kubelet the driver's name and socket.
func registrarFlags(flags *flag.FlagSet) func(context.Context, string) error {
	timeout := flags.Duration("timeout", time.Second, "limit for a call")
	dir := flags.String("plugin-registration-path", "/registration", "the directory that kubelet watches")
	endpoint := flags.String("kubelet-registration-path", "", "the driver's socket, as kubelet sees it")
	address := flags.String("http-endpoint", "", "address of /healthz")
	return func(ctx context.Context, socket string) error {
		if *endpoint == "" {
			return errors.New("--kubelet-registration-path is required")
		}
		conn, err := connect(ctx, socket, connectTimeout, nil)
		if err != nil {
			return err
		}
		defer conn.Close()
		name, err := driverName(ctx, conn, *timeout)
		if err != nil {
			return err
		}
		path := filepath.Join(*dir, name+"-reg.sock")
		if err := os.Remove(path); err != nil && !errors.Is(err, os.ErrNotExist) {
			return err
		}
		listener, err := net.Listen("unix", path)
		if err != nil {
			return err
		}
		defer listener.Close()
		err = serveHealth(ctx, *address, "/healthz", func(ctx context.Context) error { return checkRegistration(ctx, path, *timeout) })
		if err != nil {
			return err
		}
		return register(ctx, listener.(*net.UnixListener), name, *endpoint)
	}
}

// register answers kubelet until it refuses the driver, or until SIGTERM. Only SIGTERM removes the socket.
func register(ctx context.Context, listener *net.UnixListener, name, endpoint string) error {
	listener.SetUnlinkOnClose(false)
	// The two messages are small enough to do without generated code. PluginInfo has four strings.
	var info []byte
	for i, s := range []string{"CSIPlugin", name, endpoint, "1.0.0"} {
		info = protowire.AppendString(protowire.AppendTag(info, protowire.Number(i+1), protowire.BytesType), s)
	}
	getInfo := func(any, context.Context, func(any) error, grpc.UnaryServerInterceptor) (any, error) {
		answer := &emptypb.Empty{}
		answer.ProtoReflect().SetUnknown(info)
		return answer, nil
	}
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	notify := func(_ any, _ context.Context, decode func(any) error, _ grpc.UnaryServerInterceptor) (any, error) {
		var registered wrapperspb.BoolValue // RegistrationStatus has a bool and then the error
		if err := decode(&registered); err != nil {
			return nil, err
		}
		if registered.Value {
			log.Printf("kubelet registered %s", name)
		} else {
			fail(fmt.Errorf("kubelet refused the driver: %q", registered.ProtoReflect().GetUnknown()))
		}
		return &emptypb.Empty{}, nil
	}
	server := grpc.NewServer()
	server.RegisterService(&grpc.ServiceDesc{ServiceName: registration, Methods: []grpc.MethodDesc{
		{MethodName: "GetInfo", Handler: getInfo}, {MethodName: "NotifyRegistrationStatus", Handler: notify},
	}}, nil)
	defer server.Stop()
	terminated := make(chan os.Signal, 1)
	signal.Notify(terminated, syscall.SIGTERM)
	defer signal.Stop(terminated)
	go func() { fail(server.Serve(listener)) }()
	select {
	case <-terminated:
		return os.RemoveAll(listener.Addr().String())
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

func checkRegistration(ctx context.Context, path string, timeout time.Duration) error {
	if _, err := os.Stat(path); err != nil {
		return err
	}
	conn, err := connect(ctx, path, connectTimeout, nil)
	if err != nil {
		return err
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return conn.Invoke(ctx, "/"+registration+"/GetInfo", &emptypb.Empty{}, &emptypb.Empty{})
}
