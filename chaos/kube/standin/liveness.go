package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"time"
)

// livenessFlags declares the liveness probe, which turns each HTTP request into a Probe call on a new
// connection.
func livenessFlags(flags *flag.FlagSet) func(context.Context, string) error {
	const defaultPort = "9808"
	timeout := flags.Duration("probe-timeout", 3*time.Second, "limit for one check")
	port := flags.String("health-port", defaultPort, "port of /healthz")
	address := flags.String("http-endpoint", "", "address of /healthz")
	return func(ctx context.Context, socket string) error {
		if *port != defaultPort && *address != "" {
			return errors.New("--health-port and --http-endpoint exclude each other")
		}
		conn, err := connect(ctx, socket, 0, nil)
		if err != nil {
			return err
		}
		_, err = driverName(ctx, conn, time.Hour)
		if err := errors.Join(err, conn.Close()); err != nil {
			return err
		}
		err = serveHealth(ctx, cmp.Or(*address, ":"+*port), "/healthz", func(ctx context.Context) error {
			ctx, cancel := context.WithTimeout(ctx, *timeout)
			defer cancel()
			conn, err := connect(ctx, socket, 0, nil)
			if err != nil {
				return err
			}
			defer conn.Close()
			return probe(ctx, conn, *timeout)
		})
		if err == nil {
			<-ctx.Done()
		}
		return err
	}
}
