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
)

// job is one kind of load, the same for every side.
type job struct {
	name    string
	rw      string   // fio's --rw; randrw reads 70 %
	block   string   // fio's --bs
	depth   int      // operations in flight, on each disk
	fsync   bool     // a flush after every write, as a database's log does
	several bool     // on all of a side's small disks at once
	env     []string // of fio, beside ours
	target  float64  // smallest ratio of I/O per second to another server's that is good enough; 0: none set
	cpu     float64  // largest such ratio of the server's processor time per I/O; 0: none set
}

// A side has a disk of the whole size, and for some jobs severalDisks that share as much.
const severalDisks = 4

// diskName names a side's disks: 0 is the whole one.
func diskName(i int) string {
	if i == 0 {
		return volumeName
	}
	return volumeName + strconv.Itoa(i)
}

// diskSizes are those of the disks that some jobs need.
func diskSizes(sizeBytes uint64, jobs []job) []uint64 {
	sizes := []uint64{sizeBytes}
	if slices.ContainsFunc(jobs, func(j job) bool { return j.several }) {
		sizes = append(sizes, slices.Repeat([]uint64{sizeBytes / severalDisks}, severalDisks)...)
	}
	return sizes
}

// fill writes every block once, so that no side serves holes.
var fill = job{name: "fill", rw: "write", block: "1M", depth: 4}

// sample is one run of one job on one side.
type sample struct {
	IOPerS      float64
	P99Us       float64
	ServerCPUUs float64 // per I/O, over all server processes
	ClientCPUUs float64 // per I/O, fio's own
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

// args are fio's for the job on a side: for d, or once over the whole size when d is zero.
func (j job) args(s side, sizeBytes uint64, d time.Duration) []string {
	first, last := 0, 0
	if j.several {
		first, last, sizeBytes = 1, severalDisks, sizeBytes/severalDisks
	}
	args := []string{"--rw=" + j.rw, "--bs=" + j.block, "--iodepth=" + strconv.Itoa(j.depth), "--size=" + strconv.FormatUint(sizeBytes, 10),
		"--thread", "--norandommap", "--group_reporting", "--output-format=json"}
	if j.rw == "randrw" {
		args = append(args, "--rwmixread=70")
	}
	if j.fsync {
		args = append(args, "--fsync=1")
	}
	if d > 0 {
		args = append(args, "--time_based", "--runtime="+strconv.FormatInt(d.Milliseconds(), 10)+"ms")
	}
	for i := first; i <= last; i++ {
		args = append(append(args, "--name="+diskName(i)), s.engine(i)...)
	}
	return args
}

// nbdEngine has fio use an NBD server.
func nbdEngine(uri string) []string { return []string{"--ioengine=nbd", "--uri=" + uri} }

// runFio runs a job on a side, and measures its servers meanwhile.
func runFio(ctx context.Context, j job, s side, sizeBytes uint64, d time.Duration) (sample, error) {
	pids, err := s.pids()
	if err != nil {
		return sample{}, err
	}
	before, err := cpuOf(pids)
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
	after, err := cpuOf(pids)
	if err != nil {
		return sample{}, err
	}
	return sample{
		IOPerS:      side.IOPS,
		P99Us:       side.p99() / 1000,
		ServerCPUUs: float64((after - before).Microseconds()) / side.TotalIOs,
		ClientCPUUs: float64(own.Microseconds()) / side.TotalIOs,
	}, nil
}

// fio runs a job, and says what processor time it took itself.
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

// parseFio reads a report. The nbd engine prints a line of its own before the
// JSON, even into --output.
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
		return fioSide{}, fmt.Errorf("fio (%s) was answered with an error: %w", j.name, syscall.Errno(e))
	}
	side, other := r.Jobs[0].Write, r.Jobs[0].Read
	if strings.HasSuffix(j.rw, "read") || j.rw == "randrw" && other.p99() > side.p99() {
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

// lastLines is the end of a program's talk, for an error.
func lastLines(s string) string {
	lines := strings.Split(strings.TrimSpace(s), "\n")
	return strings.Join(lines[max(0, len(lines)-3):], "; ")
}
