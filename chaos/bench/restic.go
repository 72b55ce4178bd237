// This file compares full backups and restores with restic's, on the same data and the same target.

package bench

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/cairnstore/cairn/chaos/cluster"
	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/chaos/rig/s3lab"
	"github.com/cairnstore/cairn/chunk/backup"
)

const (
	backupSpeedTarget  = 1.5  // at least, relative to restic
	backupSpaceTarget  = 1.1  // at most
	distantSpaceTarget = 1.15 // with RoundTrip
	backupPassphrase   = "benchmark passphrase"
)

// ResticConfig configures RunRestic.
type ResticConfig struct {
	Config
	Image   string // the data (generated)
	S3      string // s3://BUCKET[/PREFIX], with the endpoint and credentials in the environment (a directory)
	Volumes bool   // read from and write to volumes of a cluster instead of files
	// RoundTrip, if set, puts the repositories on a local MinIO server, behind a proxy with this delay.
	RoundTrip time.Duration
}

// ResticResult is what `cairn bench restic -o json` prints.
type ResticResult struct {
	SizeBytes uint64      `json:"sizeBytes"`
	Restic    string      `json:"restic"` // its version
	Rows      []ResticRow `json:"rows"`
}

// ResticRow is one figure: the medians over the rounds, and that of their ratios.
type ResticRow struct {
	Name   string  `json:"name"`
	Cairn  float64 `json:"cairn"`
	Restic float64 `json:"restic"`
	Ratio  float64 `json:"ratio"`
	Target float64 `json:"target"`
	Met    bool    `json:"met"`
}

func (r *ResticResult) table() string {
	return fmt.Sprintf("%d MiB, encrypted, compared with %s\n", r.SizeBytes>>20, r.Restic) + columns(func(w io.Writer) {
		fmt.Fprintln(w, "\tCAIRN\tRESTIC\tRATIO\tTARGET\t\t")
		for i, row := range r.Rows {
			fmt.Fprintf(w, "%s\t%.1f\t%.1f\t%.2f\t%s\t\n", row.Name, row.Cairn, row.Restic, row.Ratio, verdict([]string{"≥", "≥", "≤"}[min(i, 2)], row.Target, row.Met))
		}
	})
}

// resticSample is one round of one tool.
type resticSample struct {
	backup, restore transferCost
	storedMiB       float64
}

// transferCost describes one backup or restore.
type transferCost struct{ miBPerS, cpuSPerGiB, requestsPerGiB float64 }

// backupTool creates a repository at a location, backs the data up to it, and restores that.
type backupTool struct {
	create, backUp, restore func(ctx context.Context, repo string) error
}

type resticBench struct {
	ResticConfig
	dir     string
	sum     []byte // of the data
	s3      backup.S3Config
	cluster *cluster.Cluster // only with Volumes
	server  *s3lab.Server    // only with RoundTrip
	env     []string         // of commands, for that server
}

// RunRestic measures a full backup and its restore. Each restore is compared with the data.
func RunRestic(ctx context.Context, cfg ResticConfig) error {
	if cfg.RoundTrip < 0 || cfg.RoundTrip > 0 && cfg.S3 != "" {
		return errors.New("--round-trip must be positive, and cannot be combined with --s3: it starts its own S3 server")
	}
	if err := cfg.defaults("restic"); err != nil {
		return err
	}
	return cfg.within(ctx, func(dir string) (_ result, err error) {
		if dir, err = filepath.Abs(dir); err != nil { // restic runs in the image's directory
			return nil, err
		}
		b := &resticBench{ResticConfig: cfg, dir: dir}
		if err := b.prepare(); err != nil {
			return nil, err
		}
		if cfg.RoundTrip > 0 {
			if err := b.startServer(ctx); err != nil {
				return nil, err
			}
			defer func() { err = errors.Join(err, b.server.Close()) }()
		}
		tools := []backupTool{b.cairnOnFiles(), b.resticOnFiles()}
		if cfg.Volumes {
			if b.cluster, err = cluster.Start(ctx, cluster.Config{Bin: cfg.Bin, Dir: filepath.Join(dir, "c")}); err != nil {
				return nil, err
			}
			defer func() { err = errors.Join(err, b.cluster.Close()) }()
			if err := pipeline(b.cairn(ctx, "volume", "import", "data", b.Image, "--format", "raw")); err != nil {
				return nil, err
			}
			tools = b.onVolumes(tools[0], tools[1])
		}
		samples := make([][]resticSample, len(tools))
		for round := range cfg.Rounds {
			cfg.talk("round %d of %d", round+1, cfg.Rounds)
			for _, k := range order(len(tools), round) {
				s, err := b.round(ctx, tools[k])
				if err != nil {
					return nil, err
				}
				samples[k] = append(samples[k], s)
			}
		}
		return b.result(ctx, samples[0], samples[1])
	})
}

func (b *resticBench) prepare() (err error) {
	if b.S3 != "" {
		if b.s3, err = backup.S3ConfigFromEnv(); err != nil {
			return err
		}
	}
	if b.Image == "" {
		b.Image = filepath.Join(b.dir, "disk.raw")
		if err := writeDiskImage(b.Image, b.SizeBytes); err != nil {
			return err
		}
	}
	if b.Image, err = filepath.Abs(b.Image); err != nil {
		return err
	}
	b.sum, b.SizeBytes, err = sumOfFile(b.Image)
	return err
}

func (b *resticBench) startServer(ctx context.Context) error {
	s, err := s3lab.StartMinIO(ctx, "minio", filepath.Join(b.dir, "minio"))
	if err != nil {
		return err
	}
	b.server, b.env, b.S3 = s, s.Env(), "s3://"+s3lab.Bucket
	b.s3 = backup.S3Config{Endpoint: s.URL, Region: s.Region, AccessKey: s.AccessKey, SecretKey: s.SecretKey}
	return nil
}

// cpuTime returns the time of this process with its proxy, of its finished commands, and of the cluster.
func (b *resticBench) cpuTime() (time.Duration, error) {
	var commands syscall.Rusage
	err := syscall.Getrusage(syscall.RUSAGE_CHILDREN, &commands)
	sum := ownCPU() + time.Duration(commands.Utime.Nano()+commands.Stime.Nano())
	if err != nil || b.cluster == nil {
		return sum, err
	}
	pids, err := b.cluster.Pids()
	if err != nil {
		return 0, err
	}
	daemons, err := cpuWithWorkers(pids)
	return sum + daemons, err
}

func (b *resticBench) measure(ctx context.Context, repo string, do func(context.Context, string) error) (c transferCost, err error) {
	settle, gib := (&bench{cfg: b.Config}).settle, float64(b.SizeBytes)/(1<<30)
	if err := settle(); err != nil {
		return c, err
	}
	if b.server != nil {
		b.server.Take()
		b.server.Inject(s3lab.Every(1, s3lab.Fault{Delay: b.RoundTrip}))
		defer func() {
			b.server.Inject(nil)
			c.requestsPerGiB = float64(b.server.Take().Requests) / gib
		}()
	}
	before, err := b.cpuTime()
	began := time.Now()
	if err = cmp.Or(err, do(ctx, repo), settle()); err != nil { // restic leaves a restored file in the page cache
		return c, err
	}
	c.miBPerS = 1024 * gib / time.Since(began).Seconds()
	after, err := b.cpuTime()
	c.cpuSPerGiB = (after - before).Seconds() / gib
	return c, err
}

func sumOfFile(path string) (sum []byte, size uint64, err error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, 0, err
	}
	h := sha256.New()
	n, err := io.Copy(h, f)
	return h.Sum(nil), uint64(n), errors.Join(err, f.Close())
}

// restored is the file that a restore writes.
func (b *resticBench) restored() string {
	return filepath.Join(b.dir, "restored", filepath.Base(b.Image))
}

func (b *resticBench) round(ctx context.Context, tool backupTool) (s resticSample, err error) {
	repo := strings.TrimSuffix(cmp.Or(b.S3, b.dir), "/") + "/cairn-bench-" + rand.Text()
	defer func() {
		stored, removeErr := b.removeRepo(context.WithoutCancel(ctx), repo)
		s.storedMiB, err = float64(stored)/(1<<20), errors.Join(err, removeErr, os.RemoveAll(filepath.Dir(b.restored())))
	}()
	if err := errors.Join(tool.create(ctx, repo), os.Mkdir(filepath.Dir(b.restored()), 0o700)); err != nil {
		return s, err
	}
	if s.backup, err = b.measure(ctx, repo, tool.backUp); err != nil {
		return s, err
	}
	if s.restore, err = b.measure(ctx, repo, tool.restore); err != nil {
		return s, err
	}
	if b.Volumes {
		if err := cmp.Or(pipeline(b.cairn(ctx, "volume", "export", "restored", b.restored())), pipeline(b.cairn(ctx, "volume", "rm", "restored", "--now"))); err != nil {
			return s, err
		}
	}
	sum, _, err := sumOfFile(b.restored())
	if err == nil && !bytes.Equal(sum, b.sum) {
		err = errors.New("the restored data differs from the original")
	}
	return s, err
}

func (b *resticBench) bucket(repo string) (backup.Bucket, error) {
	if b.S3 != "" {
		return backup.OpenS3With(repo, b.s3)
	}
	return backup.OpenDir(repo, true)
}

// removeRepo deletes a repository's files, and returns their size.
func (b *resticBench) removeRepo(ctx context.Context, repo string) (size int64, err error) {
	bucket, err := b.bucket(repo)
	if err != nil {
		return 0, err
	}
	var names []string
	err = bucket.List(ctx, "", func(name string) error { names = append(names, name); return nil })
	for _, name := range names {
		n, sizeErr := sizeOfFile(ctx, bucket, name)
		size, err = size+n, cmp.Or(err, sizeErr, bucket.Remove(ctx, name))
	}
	return size, err
}

func sizeOfFile(ctx context.Context, bucket backup.Bucket, name string) (int64, error) {
	if s3, ok := bucket.(*backup.S3); ok {
		return s3.Size(ctx, name)
	}
	st, err := os.Stat(filepath.Join(bucket.String(), name))
	if err != nil {
		return 0, err
	}
	return st.Size(), nil
}

// cairnOnFiles runs the code of the backup commands in this process, on a file instead of a volume.
func (b *resticBench) cairnOnFiles() backupTool {
	with := func(path string, flag int, do func(context.Context, *backup.Repo, *os.File) error) func(context.Context, string) error {
		return func(ctx context.Context, repo string) error {
			bucket, err := b.bucket(repo)
			if err != nil {
				return err
			}
			r, err := backup.Open(ctx, bucket, false, &backup.Passphrase{Text: backupPassphrase})
			if err != nil {
				return err
			}
			f, err := os.OpenFile(path, flag, 0o600)
			if err != nil {
				return err
			}
			return errors.Join(do(ctx, r, f), f.Close())
		}
	}
	return backupTool{
		create: func(ctx context.Context, repo string) error {
			bucket, err := b.bucket(repo)
			if err == nil {
				_, err = backup.Init(ctx, bucket, backup.InitOptions{Passphrase: backupPassphrase})
			}
			return err
		},
		backUp: with(b.Image, os.O_RDONLY, func(ctx context.Context, r *backup.Repo, f *os.File) error {
			x, all := &backup.Index{Volume: "data", ID: "1", SizeBytes: b.SizeBytes}, backup.Dirty{}
			all.Add(0, b.SizeBytes)
			if err := r.Begin(ctx, x); err != nil {
				return err
			}
			return r.Create(ctx, x, nil, all, f, func(int64) {})
		}),
		restore: with(b.restored(), os.O_CREATE|os.O_WRONLY, func(ctx context.Context, r *backup.Repo, f *os.File) error {
			x, err := r.Find(ctx, "data")
			if err = cmp.Or(err, f.Truncate(int64(b.SizeBytes))); err != nil {
				return err
			}
			return r.Restore(ctx, x, nil, f, func(int64) {})
		}),
	}
}

// restic returns a command with restic's default settings.
func (b *resticBench) restic(ctx context.Context, repo string, args ...string) *exec.Cmd {
	if rest, ok := strings.CutPrefix(repo, "s3://"); ok {
		endpoint, _, _ := strings.Cut(b.s3.Endpoint, "?")
		repo = "s3:" + strings.TrimSuffix(endpoint, "/") + "/" + rest
	}
	cmd := exec.CommandContext(ctx, "restic", append(args, "--quiet", "--repo", repo, "--cache-dir", filepath.Join(b.dir, "cache"))...)
	cmd.Dir, cmd.Env = filepath.Dir(b.Image), append(append(os.Environ(), b.env...), "RESTIC_PASSWORD="+backupPassphrase)
	return cmd
}

func (b *resticBench) resticOnFiles() backupTool {
	run := func(args ...string) func(context.Context, string) error {
		return func(ctx context.Context, repo string) error { return pipeline(b.restic(ctx, repo, args...)) }
	}
	return backupTool{run("init"), run("backup", "./"+filepath.Base(b.Image)), run("restore", "latest", "--target", filepath.Dir(b.restored()))}
}

func (b *resticBench) cairn(ctx context.Context, args ...string) *exec.Cmd {
	cmd := b.cluster.Command(ctx, args...)
	cmd.Env = append(append(cmd.Environ(), b.env...), "CAIRN_PASSPHRASE="+backupPassphrase)
	return cmd
}

// onVolumes makes the tools back up a volume and restore to another. restic does that through pipes.
func (b *resticBench) onVolumes(cairn, restic backupTool) []backupTool {
	cairn.backUp = func(ctx context.Context, repo string) error {
		return pipeline(b.cairn(ctx, "backup", "create", "data", repo, "--full"))
	}
	cairn.restore = func(ctx context.Context, repo string) error {
		return pipeline(b.cairn(ctx, "backup", "restore", repo, "data", "restored"))
	}
	restic.backUp = func(ctx context.Context, repo string) error {
		return pipeline(b.cairn(ctx, "volume", "export", "data", "-"), b.restic(ctx, repo, "backup", "--stdin"))
	}
	restic.restore = func(ctx context.Context, repo string) error {
		return pipeline(b.restic(ctx, repo, "dump", "latest", "stdin"), b.cairn(ctx, "volume", "import", "restored", "-", "--format", "raw", "--size", fmt.Sprint(b.SizeBytes)))
	}
	return []backupTool{cairn, restic}
}

// pipeline runs a command, or two with a pipe between them.
func pipeline(cmds ...*exec.Cmd) (err error) {
	var ends []*os.File
	if len(cmds) == 2 {
		r, w, err := os.Pipe()
		if err != nil {
			return err
		}
		cmds[0].Stdout, cmds[1].Stdin, ends = w, r, []*os.File{r, w}
	}
	said := make([]bytes.Buffer, len(cmds))
	for i, cmd := range cmds {
		cmd.Stderr = &said[i]
		err = errors.Join(err, cmd.Start())
	}
	for _, f := range ends {
		err = errors.Join(err, f.Close())
	}
	for i, cmd := range cmds {
		if failed := cmd.Wait(); failed != nil {
			err = errors.Join(err, fmt.Errorf("%s: %w: %s", cmd, failed, bytes.TrimSpace(said[i].Bytes())))
		}
	}
	return err
}

func (b *resticBench) result(ctx context.Context, cairn, restic []resticSample) (*ResticResult, error) {
	version, err := exec.CommandContext(ctx, "restic", "version").Output()
	name, _, _ := strings.Cut(string(version), " compiled")
	row := func(name string, target float64, of func(resticSample) float64) ResticRow {
		ratio := ratioOf(cairn, restic, of)
		return ResticRow{name, median(pick(cairn, of)), median(pick(restic, of)), ratio, target, ratio >= target}
	}
	space := row("repository, MiB", backupSpaceTarget, func(s resticSample) float64 { return s.storedMiB })
	if b.server != nil {
		space.Target = distantSpaceTarget
	}
	space.Met = space.Ratio <= space.Target
	rows := []ResticRow{
		row("backup, MiB/s", backupSpeedTarget, func(s resticSample) float64 { return s.backup.miBPerS }),
		row("restore, MiB/s", backupSpeedTarget, func(s resticSample) float64 { return s.restore.miBPerS }),
		space,
		row("backup, CPU s/GiB", 0, func(s resticSample) float64 { return s.backup.cpuSPerGiB }),
		row("restore, CPU s/GiB", 0, func(s resticSample) float64 { return s.restore.cpuSPerGiB }),
	}
	if b.server != nil {
		rows = append(rows, row("backup, requests/GiB", 0, func(s resticSample) float64 { return s.backup.requestsPerGiB }),
			row("restore, requests/GiB", 0, func(s resticSample) float64 { return s.restore.requestsPerGiB }))
	}
	return &ResticResult{b.SizeBytes, strings.TrimSpace(name), rows}, err
}

// cpuWithWorkers adds to machines.CPUTime the time of the processes' other children, whether they have ended or not.
func cpuWithWorkers(pids []int) (time.Duration, error) {
	const parentField, reapedFields, tick = 1, 13, 10 * time.Millisecond // of /proc/PID/stat, after the name
	sum, err := machines.CPUTime(pids)
	files, _ := filepath.Glob("/proc/[0-9]*/stat") // the pattern is valid
	for _, file := range files {
		stat, _ := os.ReadFile(file) // the process may have ended
		fields := strings.Fields(string(stat[bytes.LastIndexByte(stat, ')')+1:]))
		if len(fields) < reapedFields+2 {
			continue
		}
		number := func(text string) int {
			n, _ := strconv.Atoi(text) // the kernel has written it
			return n
		}
		if pid := number(filepath.Base(filepath.Dir(file))); slices.Contains(pids, pid) {
			sum += time.Duration(number(fields[reapedFields])+number(fields[reapedFields+1])) * tick
		} else if slices.Contains(pids, number(fields[parentField])) {
			used, _ := machines.CPUTime([]int{pid}) // as above
			sum += used
		}
	}
	return sum, err
}
