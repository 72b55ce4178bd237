// Command standin stands in, in the Kubernetes tests, for the CSI sidecars that cannot be built from
// published Go modules. The name under which it is started selects the sidecar. Each stand-in makes the
// API requests and CSI calls of the original in the same order, and refuses flags that it does not
// implement. There are no metrics, inline volumes, secrets or migrated in-tree volumes.
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"net"
	"net/http"
	"os"
	"path/filepath"
)

// programs lists the stand-ins, with the release that each follows. A program declares its flags and
// returns the function that runs it.
var programs = map[string]struct {
	follows string
	declare func(*flag.FlagSet) func(ctx context.Context, socket string) error
}{
	"csi-attacher":              {"v4.12.0", attacherFlags},
	"csi-node-driver-registrar": {"v2.17.0", registrarFlags},
	"livenessprobe":             {"v2.19.0", livenessFlags},
}

func main() {
	log.SetFlags(log.Ltime | log.Lmicroseconds)
	if err := run(context.Background(), filepath.Base(os.Args[0]), os.Args[1:]...); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context, name string, args ...string) error {
	p, ok := programs[name]
	if !ok {
		return fmt.Errorf("there is no stand-in for %s; start this program under the name of a sidecar", name)
	}
	flags := flag.NewFlagSet(name, flag.ContinueOnError)
	socket := flags.String("csi-address", "/run/csi/socket", "the driver's socket")
	flags.Int("v", 0, "log level; has no effect")
	start := p.declare(flags)
	if err := flags.Parse(args); err != nil {
		return err
	}
	if flags.NArg() > 0 {
		return fmt.Errorf("unexpected argument %q", flags.Arg(0))
	}
	log.Printf("this is a stand-in for %s %s", name, p.follows)
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	return start(ctx, *socket)
}

// serveHealth answers requests for path with the result of check, until ctx ends. An empty address
// turns it off.
func serveHealth(ctx context.Context, address, path string, check func(context.Context) error) error {
	if address == "" {
		return nil
	}
	listener, err := net.Listen("tcp", address)
	if err != nil {
		return err
	}
	mux := http.NewServeMux()
	mux.HandleFunc(path, func(w http.ResponseWriter, r *http.Request) {
		if err := check(r.Context()); err != nil {
			log.Printf("health check: %v", err)
			http.Error(w, err.Error(), http.StatusInternalServerError)
			return
		}
		fmt.Fprint(w, "ok")
	})
	server := &http.Server{Handler: mux}
	context.AfterFunc(ctx, func() { server.Close() })
	go server.Serve(listener)
	return nil
}
