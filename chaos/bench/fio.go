// This file runs fio jobs and parses their reports.

package bench

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// job is one kind of load, the same for every side.
type job struct {
	name       string
	rw         string   // fio's --rw; randrw reads 70 %
	block      string   // fio's --bs
	depth      int      // operations in flight, on each disk
	fsync      bool     // a flush after every write, as a database's log does
	several    bool     // on all of a side's small disks at once
	disk       int      // otherwise on this disk,
	moreDisks  int      // and on so many after it
	options    []string // extra arguments for fio
	env        []string // extra environment for fio
	target     float64  // minimum ratio of IOPS to the other server's; 0: no target
	cpu        float64  // maximum ratio of server CPU time per I/O; 0: no target
	once       bool     // no byte is written twice, which would cost a server with a cache nothing
	finalFlush bool     // the run ends with a flush, which counts towards its time
}

func (j job) reads() bool  { return !strings.HasSuffix(j.rw, "write") }
func (j job) writes() bool { return !strings.HasSuffix(j.rw, "read") }

// newOffsets is the option that makes a random job differ from its last run, whose data may be cached.
const newOffsets = "--randrepeat=0"

// selectJobs returns the jobs that have part in their name.
func selectJobs(all []job, part string) ([]job, error) {
	selected := slices.DeleteFunc(slices.Clone(all), func(j job) bool { return !strings.Contains(j.name, part) })
	if len(selected) == 0 {
		return nil, status.Errorf(status.Invalid, "no workload has %q in its name; try write, read, flush, 4k, 64k, 1M or \"depth 1\"", part)
	}
	return selected, nil
}

// severalDisks is the number of small disks that some jobs use. Together they are as large as a
// side's main disk.
const severalDisks = 4

// diskName returns the name of a side's disk i. Disk 0 is the main one.
func diskName(i int) string {
	if i == 0 {
		return volumeName
	}
	return volumeName + strconv.Itoa(i)
}

// diskSizes returns the sizes of the disks that the jobs need.
func diskSizes(sizeBytes uint64, jobs []job) []uint64 {
	sizes := []uint64{sizeBytes}
	if slices.ContainsFunc(jobs, func(j job) bool { return j.several }) {
		sizes = append(sizes, slices.Repeat([]uint64{sizeBytes / severalDisks}, severalDisks)...)
	}
	return sizes
}

// fill writes every block once, so that no side serves holes.
var fill = job{name: "fill", rw: "write", block: "1M", depth: 4}

// fillDisk writes and flushes the first sizeBytes of a disk.
func fillDisk(ctx context.Context, s side, disk int, sizeBytes uint64, options ...string) error {
	j := fill
	j.disk, j.finalFlush, j.options = disk, true, options
	_, err := runFio(ctx, j, s, sizeBytes, 0)
	return err
}

// sample is one run of one job on one side.
type sample struct {
	IOPerS      float64
	P99Us       float64
	ServerCPUUs float64 // per I/O, over all server processes
	ClientCPUUs float64 // per I/O, fio's own
	IOs         float64

	// Per I/O, and only from addDeferredCosts.
	HousekeepingCPUUs, DiskKiB, ReadKiB float64

	Neighbour   Commits // if there is one
	IndexMisses float64 // per I/O, if the benchmark counts them
}

// fioReport is the part of fio's JSON that is used.
type fioReport struct {
	Jobs []struct {
		Error int     `json:"error"`
		Read  fioSide `json:"read"`
		Write fioSide `json:"write"`
	} `json:"jobs"`
}

type fioSide struct {
	IOPS     float64 `json:"iops"`
	TotalIOs float64 `json:"total_ios"`
	Lat      struct {
		MaxNs float64 `json:"max"`
	} `json:"lat_ns"`
	Clat struct {
		Percentile map[string]float64 `json:"percentile"`
	} `json:"clat_ns"`
}

func (s fioSide) p99() float64 { return s.Clat.Percentile["99.000000"] }

// args returns fio's arguments for the job on a side. It runs for d, or once over the whole disk if
// d is zero.
func (j job) args(s side, sizeBytes uint64, d time.Duration) []string {
	first, last := j.disk, j.disk+j.moreDisks
	if j.several {
		first, last, sizeBytes = 1, severalDisks, sizeBytes/severalDisks
	}
	args := []string{"--rw=" + j.rw, "--bs=" + j.block, "--iodepth=" + strconv.Itoa(j.depth), "--size=" + strconv.FormatUint(sizeBytes, 10),
		"--thread", "--group_reporting", "--output-format=json"}
	if j.rw == "randrw" {
		args = append(args, "--rwmixread=70")
	}
	if j.fsync {
		args = append(args, "--fsync=1")
	}
	if j.finalFlush {
		args = append(args, "--end_fsync=1")
	}
	if !j.once {
		args = append(args, "--norandommap")
	}
	if d > 0 && !j.once {
		args = append(args, "--time_based")
	}
	if d > 0 {
		args = append(args, "--runtime="+strconv.FormatInt(d.Milliseconds(), 10)+"ms")
	}
	args = append(args, j.options...)
	for i := first; i <= last; i++ {
		args = append(append(args, "--name="+diskName(i)), s.engine(i)...)
	}
	if sparse, ok := s.(*sparseSide); ok {
		args = append(args, sparse.overrides(j)...)
	}
	return args
}

// nbdEngine returns fio's arguments for an NBD server.
func nbdEngine(uri string) []string { return []string{"--ioengine=nbd", "--uri=" + uri} }

// runFio runs a job on a side and measures its servers' CPU time.
func runFio(ctx context.Context, j job, s side, sizeBytes uint64, d time.Duration) (sample, error) {
	pids, err := s.pids()
	if err != nil {
		return sample{}, err
	}
	before, err := machines.CPUTime(pids)
	if err != nil {
		return sample{}, err
	}
	if c, ok := s.(*ceph); ok {
		j.env = c.env()
	}
	side, own, err := fio(ctx, j, j.args(s, sizeBytes, d)...)
	if err != nil {
		return sample{}, err
	}
	after, err := machines.CPUTime(pids)
	if err != nil {
		return sample{}, err
	}
	return sample{
		IOPerS:      side.IOPS,
		IOs:         side.TotalIOs,
		P99Us:       side.p99() / 1000,
		ServerCPUUs: float64((after - before).Microseconds()) / side.TotalIOs,
		ClientCPUUs: float64(own.Microseconds()) / side.TotalIOs,
	}, nil
}

// fio runs a job and also returns fio's own CPU time.
func fio(ctx context.Context, j job, args ...string) (side fioSide, own time.Duration, err error) {
	var stdout, stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, "fio", args...)
	cmd.Stdout, cmd.Stderr, cmd.Env = &stdout, &stderr, append(os.Environ(), j.env...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	// A cancelled fio ends its job and reports; killed, it may leave threads waiting on a socket.
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	cmd.WaitDelay = 5 * time.Second
	if err := cmd.Run(); ctx.Err() != nil {
		return side, 0, ctx.Err()
	} else if err != nil {
		return side, 0, fmt.Errorf("fio (%s): %w: %s", j.name, err, lastLines(cmp.Or(stderr.String(), stdout.String())))
	}
	side, err = parseFio(stdout.Bytes(), j)
	return side, cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime(), err
}

// parseFio parses a report. The nbd engine prints an extra line before the JSON, even with
// --output.
func parseFio(out []byte, j job) (fioSide, error) {
	at := bytes.IndexByte(out, '{')
	if at < 0 {
		return fioSide{}, fmt.Errorf("fio (%s) printed no report: %s", j.name, lastLines(string(out)))
	}
	var r fioReport
	if err := json.Unmarshal(out[at:], &r); err != nil {
		return fioSide{}, fmt.Errorf("fio (%s) printed a report that cannot be read: %w", j.name, err)
	}
	if len(r.Jobs) != 1 {
		return fioSide{}, fmt.Errorf("fio (%s) reported %d jobs, not one", j.name, len(r.Jobs))
	}
	if e := r.Jobs[0].Error; e != 0 {
		return fioSide{}, fmt.Errorf("fio (%s) got an I/O error: %w", j.name, syscall.Errno(e))
	}
	side, other := r.Jobs[0].Write, r.Jobs[0].Read
	if !j.writes() || j.rw == "randrw" && other.p99() > side.p99() {
		side, other = other, side
	}
	if j.rw == "randrw" {
		side.IOPS, side.TotalIOs = side.IOPS+other.IOPS, side.TotalIOs+other.TotalIOs
	}
	if side.TotalIOs == 0 {
		return fioSide{}, fmt.Errorf("fio (%s) did no I/O at all", j.name)
	}
	return side, nil
}

// lastLines returns the end of a program's output, for error messages.
func lastLines(s string) string {
	lines := strings.Split(strings.TrimSpace(s), "\n")
	return strings.Join(lines[max(0, len(lines)-3):], "; ")
}

// spanStride is the address space that one index page covers.
const spanStride = 512 << 10

// sparseSide is a side with a large disk, of which all jobs use only the first block in each stride.
type sparseSide struct {
	side
	span uint64
}

// overrides returns fio's arguments that replace those of the job.
func (s *sparseSide) overrides(j job) []string {
	args := []string{"--bs=4k", "--iodepth=32", fmt.Sprint("--size=", s.span), fmt.Sprint("--io_size=", s.span/spanStride*ids.BlockSize)}
	if strings.HasPrefix(j.rw, "rand") {
		return append(args, fmt.Sprint("--blockalign=", spanStride))
	}
	return append(args, fmt.Sprint("--rw=", j.rw, ":", spanStride-ids.BlockSize))
}
