// This file starts the servers under comparison: cairn clusters, qemu-nbd and nbdkit.

package bench

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/cairnstore/cairn/chaos/cluster"
	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/internal/together"
	"github.com/cairnstore/cairn/nbd"
	"github.com/cairnstore/cairn/proto/status"
)

// side is one of the servers compared.
type side interface {
	label() string
	engine(disk int) []string // how fio reaches one of its disks
	pids() ([]int, error)
	close() error
}

const (
	startMaxWait = 2 * time.Minute // for a server's socket; the floor first writes its logs
	stopMaxWait  = 10 * time.Second
)

// exporters is a third-party NBD server, with one process per disk.
type exporters struct {
	name     string
	programs []*cluster.Process
	sockets  []string
}

// qemuNBD is the reference server, with its defaults: the page cache and a thread pool.
func qemuNBD(socket, raw string) []string {
	return []string{"qemu-nbd", "--format=raw", "--persistent", "--shared=8", "--export-name=v", "--socket=" + socket, raw}
}

func nbdkitFile(socket, raw string) []string {
	return []string{"nbdkit", "-f", "-U", socket, "-e", "v", "file", raw}
}

// nbdkitNull stores nothing. It shows the upper bound that the client and the socket impose on any
// server.
func nbdkitNull(socket, raw string) []string {
	return []string{"sh", "-c", `exec nbdkit -f -U "$0" -e v --threads=1 null "$(stat -c %s "$1")"`, socket, raw}
}

// startMirror runs minimal three-way replication from third-party parts: qemu-nbd writes to a file
// and to two nbdkit servers, and reads from its file. It has no checksums, TLS or recovery.
func startMirror(ctx context.Context, dir string, sizes []uint64) (_ *exporters, err error) {
	var peers []*exporters
	var theirs []*cluster.Process
	defer func() {
		if err != nil {
			err = errors.Join(err, together.Do(theirs, stopProgram))
		}
	}()
	for n := range replicas - 1 {
		p, err := startExporters(ctx, "nbdkit", fmt.Sprint(dir, n), sizes, nbdkitFile)
		if err != nil {
			return nil, err
		}
		peers, theirs = append(peers, p), append(theirs, p.programs...)
	}
	disk := -1
	x, err := startExporters(ctx, "mirror", dir, sizes, func(socket, raw string) []string {
		disk++
		opts := "driver=quorum,vote-threshold=1,read-pattern=fifo,children.0.driver=file,children.0.filename=" + raw
		for n, p := range peers {
			opts += fmt.Sprintf(",%[1]s.driver=nbd,%[1]s.export=v,%[1]s.server.type=unix,%[1]s.server.path=%[2]s", fmt.Sprint("children.", n+1), p.sockets[disk])
		}
		return []string{"qemu-nbd", "--persistent", "--shared=8", "--export-name=v", "--socket=" + socket, "--image-opts", opts}
	})
	if err == nil {
		x.programs = append(x.programs, theirs...)
	}
	return x, err
}

// startExporters creates a raw file for each disk in a new directory, and runs a server that
// exports it as "v" on a Unix socket.
func startExporters(ctx context.Context, name, dir string, sizes []uint64, argv func(socket, raw string) []string) (*exporters, error) {
	x := &exporters{name: name}
	if err := os.Mkdir(dir, 0o700); err != nil {
		return nil, err
	}
	for i, size := range sizes {
		raw := filepath.Join(dir, diskName(i))
		if err := errors.Join(os.WriteFile(raw, nil, 0o600), os.Truncate(raw, int64(size))); err != nil {
			return nil, errors.Join(fmt.Errorf("cannot create the raw file for %s: %w", name, err), x.close())
		}
		p, err := startProgram(ctx, name, "unix", raw+".sock", argv(raw+".sock", raw)...)
		if err != nil {
			return nil, errors.Join(err, x.close())
		}
		x.programs, x.sockets = append(x.programs, p), append(x.sockets, raw+".sock")
	}
	return x, nil
}

func (x *exporters) label() string            { return x.name }
func (x *exporters) uri(disk int) string      { return nbd.UnixURI("v", x.sockets[disk]) }
func (x *exporters) engine(disk int) []string { return nbdEngine(x.uri(disk)) }
func (x *exporters) pids() ([]int, error)     { return pidsOf(x.programs), nil }
func (x *exporters) close() error             { return together.Do(x.programs, stopProgram) }

func pidsOf(programs []*cluster.Process) (pids []int) {
	for _, p := range programs {
		pids = append(pids, p.Pid())
	}
	return pids
}

// startProgram starts a server and returns when it accepts connections at addr.
func startProgram(ctx context.Context, name, network, addr string, argv ...string) (*cluster.Process, error) {
	cmd := exec.Command(argv[0], argv[1:]...)
	var stderr strings.Builder
	cmd.Stderr = &stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // Ctrl-C reaches only this process, which stops the server
	p, err := cluster.StartProcess(cmd)
	if err != nil {
		return nil, fmt.Errorf("cannot start %s: %w", name, err)
	}
	err = machines.Wait{Every: 20 * time.Millisecond, Timeout: startMaxWait, While: p}.Until(ctx, name+" accepts connections at "+addr, func() error {
		c, err := net.Dial(network, addr)
		if err != nil {
			return err
		}
		return machines.Final(c.Close())
	})
	if err != nil {
		return nil, fmt.Errorf("%w: %s", errors.Join(err, stopProgram(p)), &stderr)
	}
	return p, nil
}

// stopProgram stops a server. Having to kill it does not fail the benchmark.
func stopProgram(p *cluster.Process) error {
	if err := p.Stop(stopMaxWait); !errors.Is(err, status.Timeout) {
		return err
	}
	return nil
}

// cairnSide is a cluster of three hosts with volumes of three replicas.
type cairnSide struct {
	*cluster.Cluster
	name string
	uris []string // by disk
}

// Names in the benchmark's cluster. The volume is attached on gatewayHost, and victimHost is
// another host with a replica.
const (
	volumeName  = "bench"
	gatewayHost = "host-1"
	victimHost  = "host-2"
	replicas    = 3
)

func startCairn(ctx context.Context, cfg Config, dir string, t twin, sizes ...uint64) (_ *cairnSide, err error) {
	c, err := cluster.Start(ctx, cluster.Config{Bin: cmp.Or(t.bin, cfg.Bin), Dir: dir, Hosts: replicas, Args: t.args})
	if err != nil {
		return nil, err
	}
	s := &cairnSide{Cluster: c, name: t.name}
	for _, size := range sizes {
		if err := s.add(ctx, size, t.volume...); err != nil {
			return nil, errors.Join(err, c.Close())
		}
	}
	return s, nil
}

// add creates the next disk and attaches it.
func (s *cairnSide) add(ctx context.Context, sizeBytes uint64, flags ...string) error {
	name := diskName(len(s.uris))
	if _, err := s.Cairn(ctx, append([]string{"volume", "create", name, "--size", strconv.FormatUint(sizeBytes, 10), "--replicas", strconv.Itoa(replicas)}, flags...)...); err != nil {
		return err
	}
	uri, err := s.Attach(ctx, name, gatewayHost)
	s.uris = append(s.uris, uri)
	return err
}

func (s *cairnSide) label() string            { return s.name }
func (s *cairnSide) engine(disk int) []string { return nbdEngine(s.uris[disk]) }
func (s *cairnSide) pids() ([]int, error)     { return s.Pids() }
func (s *cairnSide) close() error             { return s.Close() }
