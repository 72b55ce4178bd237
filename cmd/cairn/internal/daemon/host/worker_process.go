// This file is the worker: the process in which a host's tasks run, so that their crashes, memory
// and hung mounts cannot affect guests' I/O. worker_supervisor.go is the host's side.
//
// The worker is the host's own binary, even if an upgrade has replaced the file since. It reads a
// workerSetup and then workerOrders from its standard input, and writes workerNews to its standard
// output, all as JSON. It exits when its input ends.

package host

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"sync"
	"time"

	"github.com/cairnstore/cairn/chunk/vault"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/internal/linux"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/meta/restores"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
)

// workerName is the argv[0] that makes the binary run as a worker. It is not a command, so that
// every program that embeds a host can start one.
const workerName = "cairn-worker"

const (
	giveBackWait = 2 * time.Second // for handing a task back when the host stops
	keysReload   = time.Second     // interval at which the host's credential is read, which it rotates
)

// workerSetup tells a worker about its host.
type workerSetup struct {
	Host     string
	Identity string // directory of the host's credential
	Keys     []vault.Key
}

// attemptID identifies an attempt of a task.
type attemptID struct {
	Task    uint64
	Attempt uint32
}

func (a attemptID) proto() *pb.TaskAttempt { return &pb.TaskAttempt{Id: a.Task, Attempt: a.Attempt} }

// workerOrder starts or stops an attempt.
type workerOrder struct {
	attemptID
	Stop bool
	Meta metaNodes
}

// metaNodes is what a host knows about the metadata nodes.
type metaNodes struct {
	Addrs   []string
	Restore *pb.Lineage // the last one, or nil
}

// workerNews says that an attempt has ended.
type workerNews struct {
	attemptID
	Error string
}

func init() {
	if len(os.Args) == 0 || os.Args[0] != workerName {
		return
	}
	// Both only help: ps shows the name, and when memory runs out the worker is killed before any
	// guest, although it inherits the host's protection.
	_ = os.WriteFile("/proc/self/comm", []byte(workerName), 0)
	_ = os.WriteFile("/proc/self/oom_score_adj", []byte("1000"), 0)
	news := os.Stdout
	os.Stdout = os.Stderr // stray output goes to the host's log
	if err := runWorker(os.Stdin, news); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	os.Exit(0)
}

// errHostStops is the cause with which attempts are cancelled when the worker's input ends.
var errHostStops = errors.New("the host is stopping")

func runWorker(in io.Reader, out io.Writer) error {
	orders, news := json.NewDecoder(in), json.NewEncoder(out)
	var setup workerSetup
	if err := orders.Decode(&setup); err != nil {
		return fmt.Errorf("cannot read the worker's settings: %w", err)
	}
	ring, err := keyring.OpenShared(setup.Identity)
	if err != nil {
		return fmt.Errorf("cannot read the host's credential: %w", err)
	}
	keys := vault.New(setup.Keys)
	var attempts sync.WaitGroup
	defer attempts.Wait()
	ctx, stopAll := context.WithCancelCause(context.Background())
	defer stopAll(errHostStops)
	go func() {
		for linux.Sleep(ctx, keysReload) == nil {
			_ = ring.Reload() // the credential in memory stays
		}
	}()
	var mu sync.Mutex // guards stops and news
	stops := map[attemptID]context.CancelFunc{}
	for {
		var o workerOrder
		if err := orders.Decode(&o); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return fmt.Errorf("cannot read the host's orders: %w", err)
		}
		mu.Lock()
		if stop := stops[o.attemptID]; stop != nil && o.Stop {
			stop()
		} else if stop == nil && !o.Stop {
			ctx, stop := context.WithCancel(ctx)
			stops[o.attemptID] = stop
			attempts.Go(func() {
				defer stop()
				ended := workerNews{attemptID: o.attemptID}
				if err := runOrder(ctx, setup.Host, ring, keys, o); err != nil {
					ended.Error = err.Error()
				}
				mu.Lock()
				defer mu.Unlock()
				delete(stops, o.attemptID)
				_ = news.Encode(ended) // fails only if the host is gone
			})
		}
		mu.Unlock()
	}
}

// runOrder runs one attempt. If the host stops meanwhile, it hands the task back, so that another
// host takes it at once.
func runOrder(ctx context.Context, host string, ring *keyring.Ring, keys *vault.Vault, o workerOrder) error {
	filter := restores.InMemory(o.Meta.Restore, slog.Default())
	meta := metaclient.New(metaclient.Config{Addrs: o.Meta.Addrs, Who: fmt.Sprintf("task %d", o.Task), Keys: ring, Task: o.proto(), DialOptions: filter.DialOptions()})
	err := admin.RunAttempt(ctx, meta, host, keys, o.proto())
	if errors.Is(context.Cause(ctx), errHostStops) {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), giveBackWait)
		defer cancel()
		back := &pb.UpdateTask{State: pb.TaskState_TASK_STATE_QUEUED, Reason: "host " + host + " has stopped"}
		_, berr := meta.Do(ctx, &pb.Command{Op: &pb.Command_UpdateTask{UpdateTask: back}})
		err = errors.Join(err, berr)
	}
	return errors.Join(err, meta.Close())
}
