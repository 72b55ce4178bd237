package storm

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"github.com/cairnstore/cairn/chaos/cluster"
	"github.com/cairnstore/cairn/chaos/fault"
	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/proto/pb"
)

// rig is the cluster under test, with the volume that the faults follow.
type rig struct {
	*cluster.Cluster
	metasMayFail bool // some round breaks a system disk, or damages a Raft log

	remote *remoteCluster // nil if the run started the cluster itself
	prefix string         // of the run's volume names

	where         volumeTracker
	programVolume string // of the load exec; "" if there is none. It changes only while no fault is active.

	meta metadata // for queries that have no command; nil for a remote cluster

	round  *play
	repair repairs
}

// metadata is the part of the metadata client that the checks use.
type metadata interface {
	Do(context.Context, *pb.Command) (*pb.Result, error)
	Query(context.Context, *pb.QueryRequest) (*pb.QueryReply, error)
	Host(ctx context.Context, name string) (*pb.HostState, error)
	Hosts(context.Context) ([]*pb.HostState, error)
	Close() error
}

var (
	_ fault.Breaker   = (*rig)(nil)
	_ fault.Gatewayed = (*rig)(nil)
)

// startRig starts or restarts the cluster in a directory.
func startRig(ctx context.Context, cfg cluster.Config) (*rig, error) {
	c, err := cluster.Start(ctx, cfg)
	if err != nil {
		return nil, err
	}
	damagesLog := slices.ContainsFunc(cfg.Faults.Rules, func(r fault.Rule) bool { return r.Do == fault.DamageLog || r.Do == fault.SystemRollback })
	r := &rig{Cluster: c, metasMayFail: cfg.BreaksSystemDisks() || damagesLog}
	if err := r.dialMeta(ctx); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return r, nil
}

// dialMeta connects to the metadata service with the credentials of the user who started the run.
func (r *rig) dialMeta(ctx context.Context) error {
	addrs, err := r.MetaAddrs(ctx)
	if err != nil {
		return err
	}
	r.meta = client.New(client.Config{Who: "chaos", Addrs: addrs})
	return nil
}

// close stops the cluster.
func (r *rig) close() error {
	err := r.Close()
	if r.meta != nil {
		err = errors.Join(err, r.meta.Close())
	}
	if r.remote != nil {
		err = errors.Join(err, r.remote.Close())
	}
	return err
}

// Names lists the nodes of a kind.
func (r *rig) Names(kind string) []string {
	if r.remote != nil {
		return r.remote.Names(kind)
	}
	return r.Cluster.Names(kind)
}

// targets returns all nodes by kind.
func (r *rig) targets() map[string][]string {
	return map[string][]string{fault.KindHost: r.Names(fault.KindHost), fault.KindMeta: r.Names(fault.KindMeta), fault.KindSpine: r.Names(fault.KindSpine)}
}

// breaker returns the fault.Cluster that injects the faults.
func (r *rig) breaker() fault.Cluster {
	if r.remote != nil {
		return r.remote
	}
	return r
}

// volume returns the name of the volume under test.
func (r *rig) volume() string { return r.prefix + "v" }

// volumes returns that volume, and the one of the user's program while that exists.
func (r *rig) volumes() []string {
	if r.programVolume != "" {
		return []string{r.volume(), r.programVolume}
	}
	return []string{r.volume()}
}

func (r *rig) removeVolume(ctx context.Context, name string) error {
	c := newCommands(r, 0)
	_, err := c.ask(ctx, "volume", "detach", name, "--force")
	if err == nil {
		_, err = c.ask(ctx, "volume", "rm", name, "--now")
	}
	if err != nil {
		return fmt.Errorf("cannot remove the volume %s: %w", name, err)
	}
	return nil
}

// run returns a directory for sockets and other files of the loads.
func (r *rig) run() string { return filepath.Join(r.Dir(), "run") }

// socket returns the local path of a host's NBD socket.
func (r *rig) socket(host string) string { return filepath.Join(r.Dir(), host, "nbd.sock") }

// Gateway returns the host that serves the volume.
func (r *rig) Gateway() (string, error) { return r.place().host, nil }

// electionMost is how long a fault waits for a leader election.
const electionMost = 5 * time.Second

// MetaLeader returns the metadata leader, waiting for an election if necessary.
func (r *rig) MetaLeader() (name string, err error) {
	err = machines.Wait{Every: 100 * time.Millisecond, Timeout: electionMost}.Retry(context.Background(), func() (err error) {
		name, err = r.Cluster.MetaLeader()
		return err
	})
	return name, err
}
