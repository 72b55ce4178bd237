// Command cairn is the single binary of cairn: the daemons of a cluster, and the command line that
// administrators, VM hosts and chaos test suites use.
//
// This package handles only signals and the exit status. The commands are in internal/cli.
package main

import (
	"context"
	"os"
	"os/signal"
	"syscall"

	"github.com/cairnstore/cairn/cmd/cairn/internal/cli"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := cli.RootFor(os.Args[1:]).ExecuteContext(ctx)
	stop()
	cli.ReportJSON(os.Stderr, os.Args[1:], err)
	os.Exit(cli.Report(err))
}
