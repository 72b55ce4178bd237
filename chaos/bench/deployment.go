// This file starts clusters on a testbed, from the configuration that an administrator would generate.

package bench

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/chaos/cluster"
	"github.com/cairnstore/cairn/chaos/fault"
	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/chaos/rig/testbed"
	"github.com/cairnstore/cairn/chaos/rig/traffic"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// hardware describes each host of a deployment.
type hardware struct {
	disks      int
	diskBytes  uint64
	filesIn    string   // the directory of thin store files; empty for block devices
	env        []string // of the host's process
	indexCache uint64   // of each store; 0 for the default
	alone      bool     // the cluster has no other machine
}

// A deployment is a cluster of three machines or one, with authentication. The machine of gatewayHost is at
// the near end of the testbed's network, and the others are at the far end. It ends with its testbed.
type deployment struct {
	*cairnSide
	devices     []*os.File
	metricsAddr string          // of gatewayHost
	scraper     *http.Transport // set by logInForMetrics
}

// checkLoad checks the options of the benchmarks on a testbed.
func (c *Config) checkLoad(minSize, maxSize uint64) error {
	if c.Rounds < 1 || c.Each < time.Millisecond || c.SizeBytes < minSize || c.SizeBytes > maxSize || c.SizeBytes%(1<<20) != 0 {
		return status.Errorf(status.Invalid, "--rounds must be at least 1, --each at least 1ms, and --size a multiple of 1M from %s to %s", ids.FormatSize(minSize), ids.FormatSize(maxSize))
	}
	return nil
}

// builds returns this program and the others, and checks the options.
func (c *Config) builds(others []string) ([]twin, error) {
	if err := c.checkLoad(16<<20, 16<<30); err != nil {
		return nil, err
	}
	builds := []twin{{name: "this build", bin: c.Bin}}
	for _, program := range others {
		path, err := exec.LookPath(program)
		if err != nil {
			return nil, status.Errorf(status.NotFound, "cannot compare with %s: %w; give the path of a cairn binary", program, err)
		}
		builds = append(builds, twin{name: filepath.Base(program), bin: path})
	}
	return builds, nil
}

// onTestbed calls measure with a new testbed, and removes that afterwards.
func (c *Config) onTestbed(ctx context.Context, roundTrip time.Duration, measure func(*testbed.Bed) error) error {
	bed, err := testbed.New(ctx, c.parentDir(), roundTrip)
	if err != nil {
		return err
	}
	if err = measure(bed); ctx.Err() != nil {
		err = fmt.Errorf("the benchmark was interrupted: %w", ctx.Err())
	}
	return errors.Join(err, bed.Close())
}

// deploy starts a cluster with volumes of these sizes.
func deploy(ctx context.Context, bed *testbed.Bed, build twin, hw hardware, sizes ...uint64) (_ *deployment, err error) {
	ends := []machines.Starter{bed.Near, bed.Far, bed.Far}
	if hw.alone {
		ends = ends[:1]
	}
	addresses := make([]string, len(ends))
	for i, end := range ends {
		if addresses[i], err = bed.NewAddress(end); err != nil {
			return nil, err
		}
	}
	dir := filepath.Join(testbed.Dir, "cluster-"+addresses[0])
	// The user's logins and settings must not apply. Without a PATH, the hosts spend no time on probing QEMU.
	env := []string{"HOME=" + testbed.Dir, "CAIRN_SMARTCTL="}
	command := slices.Concat([]string{"env", "-i"}, env, []string{"PATH=" + os.Getenv("PATH"), "CAIRN_META=" + strings.Join(addresses, ":7100,") + ":7100", build.bin})
	c, err := cluster.New(cluster.Config{Bin: build.bin, Dir: dir, Command: command})
	if err != nil {
		return nil, err
	}
	d := &deployment{cairnSide: &cairnSide{Cluster: c, name: build.name}, metricsAddr: addresses[0] + metricsPort}
	if _, err := d.Cairn(ctx, "config", "new", "--machines", strings.Join(addresses, ","), "--to", dir); err != nil {
		return nil, err
	}
	for i, address := range addresses {
		m, err := d.install(bed, address, hw)
		if err != nil {
			return nil, err
		}
		if err := d.shrinkReadCache(ctx, m.ConfigFile("host")); err != nil {
			return nil, err
		}
		meta := c.Add(&cluster.Daemon{Name: fmt.Sprint("meta-", i+1), Config: m.ConfigFile("meta"), Env: env})
		host := c.Add(&cluster.Daemon{Name: fmt.Sprint("host-", i+1), Config: m.ConfigFile("host"), Env: slices.Concat(env, hw.env)})
		if i > 0 {
			meta.Via, host.Via = bed.Far, bed.Far
		}
	}
	bed.Defer(c.Abort) // before the devices are removed
	if err := c.Daemons("").Start(ctx); err != nil {
		return nil, err
	}
	if err := d.awaitStores(ctx, len(ends)*hw.disks); err != nil {
		return nil, err
	}
	if hw.disks > 1 { // chunks stay where they were placed
		_, err = d.Cairn(ctx, "place", "policy", "--rebalance", "off")
	}
	for i := 0; i < len(sizes) && err == nil; i++ {
		err = d.add(ctx, sizes[i])
	}
	return d, err
}

// install creates the machine that has an address.
func (d *deployment) install(bed *testbed.Bed, address string, hw hardware) (*machines.Machine, error) {
	m, err := machines.NewMachine(filepath.Join(testbed.Dir, address), machines.Hardware{})
	if err != nil {
		return nil, err
	}
	for i := range hw.disks {
		disk := &machines.Disk{SizeBytes: int64(hw.diskBytes), Path: filepath.Join(hw.filesIn, fmt.Sprint(address, "-store-", i))}
		if hw.filesIn == "" {
			device, err := bed.NewDevice(hw.diskBytes)
			if err != nil {
				return nil, err
			}
			disk.Loop, disk.Path, d.devices = true, device.Name(), append(d.devices, device)
		}
		m.Disks = append(m.Disks, disk)
	}
	if err := m.Install(filepath.Join(d.Dir(), address)); err != nil {
		return nil, err
	}
	return m, machines.EditConfig(m.ConfigFile("host"), func(c machines.Config) {
		delete(c, "guard") // there are no VMs to fence
		for _, store := range c["store"].([]map[string]any) {
			if hw.indexCache > 0 {
				store["index_cache"] = fmt.Sprint(hw.indexCache)
			}
		}
	})
}

// shrinkReadCache makes a host's data far larger than its read cache, if its build has one.
func (d *deployment) shrinkReadCache(ctx context.Context, config string) error {
	if sample, err := d.Cairn(ctx, "config", "sample", "host.toml"); err != nil || !strings.Contains(sample, "read_cache") {
		return err
	}
	return machines.EditConfig(config, func(c machines.Config) { c["read_cache"] = "1M" })
}

func (d *deployment) awaitStores(ctx context.Context, want int) error {
	ctx, cancel := context.WithTimeout(ctx, startMaxWait)
	defer cancel()
	return d.WaitStores(ctx, want)
}

// awaitVolumes waits until the replicas of these disks are in sync.
func (d *deployment) awaitVolumes(ctx context.Context, disks ...int) (err error) {
	ctx, cancel := context.WithTimeout(ctx, catchUpMaxWait)
	defer cancel()
	for _, disk := range disks {
		err = errors.Join(err, d.WaitInSync(ctx, diskName(disk)))
	}
	return err
}

// placed returns how much of a disk's address space each store holds, by the store's short ID.
func (d *deployment) placed(ctx context.Context, disk int) (map[string]uint64, error) {
	var chunks []struct {
		Length uint64
		Copies []struct{ Store string }
	}
	err := d.Query(ctx, &chunks, "volume", "map", diskName(disk))
	bytes := map[string]uint64{}
	for _, chunk := range chunks {
		for _, replica := range chunk.Copies {
			bytes[replica.Store] += chunk.Length
		}
	}
	return bytes, err
}

// pids leaves out the metadata nodes, which take no part in I/O.
func (d *deployment) pids() (pids []int, err error) {
	for _, host := range d.Daemons(fault.KindHost) {
		if !host.Running() {
			return nil, fmt.Errorf("a host is not running\n%s", d.Tail())
		}
		pids = append(pids, host.Process().Pid())
	}
	return pids, nil
}

func (d *deployment) close() error { return d.Abort() }

// evictEvery is how long data may stay in the page cache during an uncached run.
const evictEvery = 100 * time.Millisecond

// uncached calls run, and keeps the devices out of the page cache as if they were far larger than memory.
func uncached(ctx context.Context, devices []*os.File, run func() error) error {
	evict := func() (err error) {
		for _, device := range devices {
			err = errors.Join(err, os.NewSyscallError("fadvise", unix.Fadvise(int(device.Fd()), 0, 0, unix.FADV_DONTNEED)))
		}
		return err
	}
	if err := evict(); err != nil {
		return err
	}
	return traffic.Beside(ctx, func(ctx context.Context) (err error) {
		for err == nil && linux.Sleep(ctx, evictEvery) == nil {
			err = evict()
		}
		return err
	}, run)
}
