package bench

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/cairnstore/cairn/chaos/cluster"
	"github.com/cairnstore/cairn/internal/together"
	"github.com/cairnstore/cairn/netplane/link"
)

// ceph is a monitor and three OSDs on loopback, with BlueStore in files and a pool of three
// replicas. fio uses it by librbd, as QEMU does, without the client's cache.
type ceph struct {
	dir     string
	daemons []*cluster.Process
}

// cephConf is a format for the directory, the monitor's address and the size of an OSD.
const cephConf = `[global]
fsid = 0c41e2a6-5d3b-4c57-9a57-6f1d0b8e7c21
mon_host = v2:%[2]s
public_addr = 127.0.0.1
cluster_addr = 127.0.0.1
ms_bind_msgr1 = false
auth_cluster_required = none
auth_service_required = none
auth_client_required = none
run_dir = %[1]s
crash_dir = %[1]s
admin_socket = %[1]s/$name.sock
log_file = /dev/null
mon_cluster_log_file = /dev/null
mon_data = %[1]s/mon
mon_data_avail_crit = 1
osd_data = %[1]s/osd$id
osd_crush_chooseleaf_type = 0
osd_pool_default_pg_autoscale_mode = off
bluestore_block_create = true
bluestore_block_size = %[3]d
rbd_cache = false
[client]
admin_socket =
`

func startCeph(ctx context.Context, dir string, sizes []uint64) (_ *ceph, err error) {
	c := &ceph{dir: dir}
	defer func() {
		if err != nil {
			err = errors.Join(err, c.close())
		}
	}()
	l, err := link.Listen(link.Config{Addr: "127.0.0.1:0"})
	if err != nil {
		return nil, err
	}
	addr, monmap := l.Addr().String(), filepath.Join(dir, "monmap")
	if err := errors.Join(l.Close(), os.Mkdir(dir, 0o700), os.WriteFile(c.conf(), fmt.Appendf(nil, cephConf, dir, addr, 4*sizes[0]+4<<30), 0o600)); err != nil {
		return nil, err
	}
	if err := c.run(ctx, []string{"monmaptool", "--create", "--addv", "a", "[v2:" + addr + "]", monmap}, []string{"ceph-mon", "--mkfs", "-i", "a", "--monmap", monmap}); err != nil {
		return nil, err
	}
	if err := c.start(ctx, "mon", "a", "--public-addr", addr); err != nil {
		return nil, err
	}
	for i := range replicas {
		id := strconv.Itoa(i)
		if err := os.Mkdir(filepath.Join(dir, "osd"+id), 0o700); err != nil {
			return nil, err
		}
		if err := c.run(ctx, []string{"ceph", "osd", "create"}, []string{"ceph-osd", "--mkfs", "-i", id}); err != nil {
			return nil, err
		}
		if err := c.start(ctx, "osd", id); err != nil {
			return nil, err
		}
	}
	commands := [][]string{{"ceph", "osd", "pool", "create", "rbd", "32"}, {"rbd", "pool", "init", "rbd"}}
	for i, size := range sizes {
		commands = append(commands, []string{"rbd", "create", diskName(i), "--size", fmt.Sprint(size, "B")})
	}
	return c, c.run(ctx, commands...)
}

func (c *ceph) conf() string { return filepath.Join(c.dir, "ceph.conf") }

// run runs Ceph commands in sequence.
func (c *ceph) run(ctx context.Context, commands ...[]string) error {
	for _, argv := range commands {
		ctx, cancel := context.WithTimeout(ctx, catchUpMaxWait) // the tools wait indefinitely for dead daemons
		out, err := exec.CommandContext(ctx, argv[0], append([]string{"--conf", c.conf()}, argv[1:]...)...).CombinedOutput()
		if cancel(); err != nil {
			return fmt.Errorf("%s: %w: %s", strings.Join(argv, " "), err, lastLines(string(out)))
		}
	}
	return nil
}

func (c *ceph) start(ctx context.Context, kind, id string, args ...string) error {
	name := kind + "." + id
	p, err := startProgram(ctx, name, "unix", filepath.Join(c.dir, name+".sock"), append([]string{"ceph-" + kind, "--conf", c.conf(), "-f", "-i", id}, args...)...)
	if err == nil {
		c.daemons = append(c.daemons, p)
	}
	return err
}

func (c *ceph) label() string        { return "ceph" }
func (c *ceph) pids() ([]int, error) { return pidsOf(c.daemons), nil }
func (c *ceph) close() error         { return together.Do(c.daemons, (*cluster.Process).Kill) }

func (c *ceph) engine(disk int) []string {
	return []string{"--ioengine=rbd", "--pool=rbd", "--rbdname=" + diskName(disk)}
}

// env tells fio's librbd where the cluster is.
func (c *ceph) env() []string { return []string{"CEPH_CONF=" + c.conf()} }
