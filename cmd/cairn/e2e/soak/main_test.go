// Package soak_test runs two clusters for hours, and requires that their daemons leak nothing.
//
// cairn serves no profiles. The daemons therefore run from this test binary, which adds a probe to
// cairn's own commands.
package soak_test

import (
	"context"
	"fmt"
	"log"
	"net"
	"net/http"
	"net/http/pprof"
	"os"
	"os/signal"
	"runtime"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/cli"
)

func TestMain(m *testing.M) {
	if len(os.Args) < 2 || os.Args[1][0] == '-' {
		os.Exit(m.Run())
	}
	if len(os.Args) > 2 && os.Args[2] == "run" {
		runtime.MemProfileRate = 32 << 10
		if os.Args[1] == "meta" {
			runtime.MemProfileRate = cacheProfileRate
		}
		startProbe()
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := cli.RootCommand().ExecuteContext(ctx)
	stop()
	os.Exit(cli.Report(err))
}

func probeSocket(pid int) string { return fmt.Sprint("@cairn-soak-", pid) }

// startProbe serves this process's profiles and, at /usage, its live heap, its caches and its goroutines.
func startProbe() {
	l, err := net.Listen("unix", probeSocket(os.Getpid()))
	if err != nil {
		log.Fatal(err)
	}
	mux := http.NewServeMux()
	mux.Handle("/heap", pprof.Handler("heap"))
	mux.Handle("/goroutine", pprof.Handler("goroutine"))
	mux.HandleFunc("/usage", func(w http.ResponseWriter, _ *http.Request) {
		rest, cached := heapUse()
		_, _ = fmt.Fprintln(w, rest/mib, cached/mib, runtime.NumGoroutine()) // the test notices a missing reply
	})
	go func() { log.Fatal(http.Serve(l, mux)) }()
}
