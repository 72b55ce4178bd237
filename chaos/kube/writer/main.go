// Command writer runs package workload in a pod. It exits with 1 after wrong data or an I/O error.
package main

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/cairnstore/cairn/chaos/kube/workload"
)

func main() {
	pod := workload.Pod{Node: os.Getenv("NODE"), Log: os.Stdout}
	flag.StringVar(&pod.Ledger, "ledger", "", "`URL` of the test's ledger; without it, only the log has the reports")
	flag.StringVar(&pod.Name, "name", "data", "name in the reports, and of the data that a writer writes")
	flag.Uint64Var(&pod.Generation, "generation", 0, "generation that the volume must hold at least")
	source := flag.String("verify", "", "only verify that every PATH holds the data of the writer with this `name`")
	interval := flag.Duration("interval", 250*time.Millisecond, "pause between generations")
	flag.Parse()
	if flag.NArg() == 0 || flag.NArg() > 1 && *source == "" {
		fmt.Fprintln(os.Stderr, "usage: writer [flags] PATH, or writer [flags] -verify NAME PATH...")
		os.Exit(2)
	}
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	defer stop()
	var err error
	if *source != "" {
		err = pod.Verify(ctx, *source, flag.Args()...)
	} else {
		err = pod.Write(ctx, flag.Arg(0), *interval)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "writer:", err)
		os.Exit(1)
	}
}
