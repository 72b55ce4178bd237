// This file measures how far a standby lags behind its source, and how long a forced failover takes.

package bench

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/cairnstore/cairn/chaos/cluster"
	"github.com/cairnstore/cairn/chaos/rig/s3lab"
	nbdclient "github.com/cairnstore/cairn/nbd/client"
)

const (
	standbyAgeTargetS      = 180
	standbyFailoverTargetS = 15

	standbyInterval    = time.Minute
	standbyRoundTrip   = 50 * time.Millisecond
	standbyChangesPerS = 20e6     // bytes
	standbyWriteBytes  = 64 << 10 // one piece of a backup
	standbyDiskBytes   = 2 << 30  // more than the changes of an interval
	standbyWait        = 10 * time.Minute
)

// standbyResult is what `cairn bench standby -o json` prints.
type standbyResult struct {
	ChangesMBPerS float64 `json:"changesMBPerS"`
	// AgesS has the standby's age just before each update took effect.
	AgesS     []float64 `json:"agesS"`
	BackupS   float64   `json:"longestBackupS"`
	UpdateS   float64   `json:"longestUpdateS"`
	FailoverS float64   `json:"failoverS"`
}

func (r *standbyResult) table() string {
	return fmt.Sprintf("runs every minute, %.1f MB/s of changes, %v round trip; age before each update: %.0f s\n", r.ChangesMBPerS, standbyRoundTrip, r.AgesS) +
		columns(func(w io.Writer) {
			fmt.Fprintln(w, "\tSECONDS\tTARGET\t\t")
			age, loaded := slices.Max(r.AgesS), r.ChangesMBPerS >= 0.98*standbyChangesPerS/1e6
			fmt.Fprintf(w, "longest backup\t%.0f\t\t\t\nlongest update\t%.0f\t\t\t\n", r.BackupS, r.UpdateS)
			fmt.Fprintf(w, "highest age\t%.0f\t%s\t\n", age, verdict("<", standbyAgeTargetS, loaded && age < standbyAgeTargetS))
			fmt.Fprintf(w, "forced promotion until QEMU runs\t%.1f\t%s\t\n", r.FailoverS, verdict("<", standbyFailoverTargetS, r.FailoverS < standbyFailoverTargetS))
		})
}

type standbyBench struct {
	Config
	s3      *s3lab.Server
	a, b    *cluster.Cluster
	changed atomic.Int64 // bytes
	result  standbyResult
}

// RunStandby measures a standby VM during cfg.Rounds updates, and promotes it during the next.
func RunStandby(ctx context.Context, cfg Config) error {
	if cfg.Rounds < 0 {
		return errors.New("--rounds must be positive")
	}
	if err := cfg.defaults("qemu-system-x86_64"); err != nil {
		return err
	}
	return cfg.within(ctx, func(dir string) (_ result, err error) {
		s := &standbyBench{Config: cfg}
		if s.s3, err = s3lab.StartMinIO(ctx, "minio", filepath.Join(dir, "minio")); err != nil {
			return nil, err
		}
		defer func() { err = errors.Join(err, s.s3.Close()) }()
		s.s3.Inject(s3lab.Every(1, s3lab.Fault{Delay: standbyRoundTrip}))
		for name, site := range map[string]**cluster.Cluster{"a": &s.a, "b": &s.b} {
			if *site, err = cluster.Start(ctx, cluster.Config{Bin: cfg.Bin, Dir: filepath.Join(dir, name), Hosts: 1, Args: []string{"--meta-nodes", "1", "--store-size", "12G"}}); err != nil {
				return nil, err
			}
			defer func() { err = errors.Join(err, (*site).Close()) }()
		}
		for _, step := range []func(context.Context) error{s.setUp, s.measureUnderLoad, s.failOver} {
			if err := step(ctx); err != nil {
				return nil, err
			}
		}
		return &s.result, nil
	})
}

func (s *standbyBench) run(ctx context.Context, site *cluster.Cluster, lines ...string) error {
	ctx, cancel := context.WithTimeout(ctx, standbyWait)
	defer cancel()
	for _, line := range lines {
		cmd := site.Command(ctx, strings.Fields(line)...)
		cmd.Env = append(append(cmd.Environ(), s.s3.Env()...), "CAIRN_PASSPHRASE="+backupPassphrase)
		if err := pipeline(cmd); err != nil {
			return err
		}
	}
	return nil
}

func (s *standbyBench) setUp(ctx context.Context) error {
	register, every := "repo add a s3://"+s3lab.Bucket+"/a --hosts all", fmt.Sprint(" --all --every ", standbyInterval)
	if err := s.run(ctx, s.a, fmt.Sprint("volume create web --size ", standbyDiskBytes), "vm create web --volume web --memory 64M",
		register, "protect set prod --to a --keep-backups last=60"+every, "protect run prod"); err != nil {
		return err
	}
	return s.run(ctx, s.b, register+" --read-only", "protect set dr --from a --keep hourly=24"+every, "protect run dr")
}

func (s *standbyBench) measureUnderLoad(ctx context.Context) error {
	uri, err := s.a.Attach(ctx, "web", "host-1")
	if err != nil {
		return err
	}
	disk, err := nbdclient.Dial(ctx, uri, nil)
	if err != nil {
		return err
	}
	ctx, stop := context.WithCancel(ctx)
	began, ended := time.Now(), make(chan error)
	go func() {
		err := s.change(ctx, disk)
		stop()
		ended <- err
	}()
	err = s.watch(ctx, began)
	s.result.ChangesMBPerS = float64(s.changed.Load()) / 1e6 / time.Since(began).Seconds()
	stop()
	return cmp.Or(<-ended, err, disk.Close())
}

// change writes incompressible pieces until ctx ends. They are scattered, and none is written twice in an interval.
func (s *standbyBench) change(ctx context.Context, disk io.WriterAt) error {
	noise, piece, places := rand.NewChaCha8([32]byte{}), make([]byte, standbyWriteBytes), rand.Perm(standbyDiskBytes/standbyWriteBytes)
	for i, began := 0, time.Now(); ctx.Err() == nil; i++ {
		_, _ = noise.Read(piece) // never fails
		if _, err := disk.WriteAt(piece, int64(places[i%len(places)])*standbyWriteBytes); err != nil {
			return err
		}
		time.Sleep(time.Until(began.Add(time.Duration(s.changed.Add(standbyWriteBytes)) * (time.Second / standbyChangesPerS))))
	}
	return nil
}

// standbyState is a row of `cairn standby ls`.
type standbyState struct {
	Point   struct{ Created time.Time } // rounded down to a second
	Task    uint64
	Problem string
}

func (s *standbyBench) await(ctx context.Context, what string, ok func(standbyState) bool) (now standbyState, err error) {
	err = cluster.Poll(ctx, time.Second, standbyWait, what, func() (bool, error) {
		var all []standbyState
		if err := s.b.Query(ctx, &all, "standby", "ls"); err != nil || len(all) == 0 {
			return false, err
		}
		if now = all[0]; now.Problem != "" {
			s.talk("%s", now.Problem)
		}
		return ok(now), nil
	})
	return now, err
}

// watch measures the updates that carry a whole interval of changes, and returns when a further one has begun.
func (s *standbyBench) watch(ctx context.Context, loaded time.Time) error {
	for last := loaded; len(s.result.AgesS) < s.Rounds; {
		now, err := s.await(ctx, "the standby is updated", func(x standbyState) bool { return x.Point.Created.After(last) })
		if err != nil {
			return err
		}
		if last.After(loaded) {
			s.result.AgesS = append(s.result.AgesS, time.Since(last).Seconds())
			s.talk("update %d of %d: the age falls from %.0f s to %.0f s", len(s.result.AgesS), s.Rounds, time.Since(last).Seconds(), time.Since(now.Point.Created).Seconds())
		}
		last = now.Point.Created
	}
	for site, longest := range map[*cluster.Cluster]*float64{s.a: &s.result.BackupS, s.b: &s.result.UpdateS} {
		var tasks []struct{ TookMs float64 }
		if err := site.Query(ctx, &tasks, "task", "ls", "--all"); err != nil {
			return err
		}
		for _, t := range tasks {
			*longest = max(*longest, t.TookMs/1000)
		}
	}
	_, err := s.await(ctx, "an update copies data", func(x standbyState) bool {
		var task struct{ DoneBytes uint64 }
		return x.Task != 0 && s.b.Query(ctx, &task, "task", "show", fmt.Sprint(x.Task)) == nil && task.DoneBytes > standbyWriteBytes
	})
	return err
}

// failOver promotes the standby while the repository refuses every request. `vm start` returns when QEMU runs.
func (s *standbyBench) failOver(ctx context.Context) error {
	s.s3.Inject(s3lab.Every(1, s3lab.Fault{Status: http.StatusServiceUnavailable, Code: "ServiceUnavailable"}))
	began := time.Now()
	if err := s.run(ctx, s.b, "standby promote web --force", "vm start web"); err != nil {
		return err
	}
	s.result.FailoverS = time.Since(began).Seconds()
	return s.run(ctx, s.b, "vm stop web --force")
}
