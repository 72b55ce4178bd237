package bench

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	nbdclient "github.com/cairnstore/cairn/nbd/client"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/linux"
)

// Bounds of what a host may use of one processor while no client does anything, in percent.
const (
	idleHostTarget    = 0.5
	idleVolumesTarget = 2
)

// IdleConfig says what RunIdle measures; Each is how long it looks.
type IdleConfig struct {
	Config
	Volumes int
}

// IdleResult is what `cairn bench idle -o json` prints.
type IdleResult struct {
	Volumes        int     `json:"volumes"`
	EmptyPercent   float64 `json:"emptyHostPercent"` // of one processor: a host without volumes
	GatewayPercent float64 `json:"gatewayPercent"`   // the host that has all attached
	OtherPercent   float64 `json:"otherHostPercent"` // one that has their copies
	GatewayBytes   float64 `json:"gatewayBytesPerVolume"`
	OtherBytes     float64 `json:"otherHostBytesPerVolume"`
}

// RunIdle measures what a host costs that does nothing: without volumes, and with many
// that have data, are attached and have a client each.
func RunIdle(ctx context.Context, cfg IdleConfig) error {
	if err := cfg.defaults(); err != nil {
		return err
	}
	return cfg.within(ctx, func(dir string) (_ result, err error) {
		s, err := startCairn(ctx, cfg.Config, filepath.Join(dir, "c"), twin{})
		if err != nil {
			return nil, err
		}
		defer func() { err = errors.Join(err, s.close()) }()
		empty, err := s.rest(ctx, cfg.Each)
		if err != nil {
			return nil, err
		}
		cfg.talk("attaching %d volumes", cfg.Volumes)
		for i := range cfg.Volumes {
			if err := s.add(ctx, cfg.SizeBytes); err != nil {
				return nil, err
			}
			c, derr := nbdclient.Dial(ctx, s.uris[i], nil)
			if derr != nil {
				return nil, derr
			}
			defer func() { err = errors.Join(err, c.Close()) }()
			if _, err := c.WriteAt(make([]byte, ids.BlockSize), 0); err != nil {
				return nil, err
			}
		}
		full, err := s.rest(ctx, cfg.Each)
		n := float64(max(cfg.Volumes, 1))
		return &IdleResult{cfg.Volumes, empty[0].percent, full[0].percent, full[1].percent, (full[0].bytes - empty[0].bytes) / n, (full[1].bytes - empty[1].bytes) / n}, err
	})
}

// resting is what a process takes: of one processor, and of memory.
type resting struct{ percent, bytes float64 }

// rest looks at the gateway's host and another one for a while, after a fifth of that.
func (s *cairnSide) rest(ctx context.Context, d time.Duration) (use [2]resting, err error) {
	var began [2]time.Duration
	for round, pause := range []time.Duration{d / 5, d} {
		if err := linux.Sleep(ctx, pause); err != nil {
			return use, err
		}
		for i, host := range []string{gatewayHost, victimHost} {
			pid, err := s.pid(host)
			if err != nil {
				return use, err
			}
			cpu, err := cpuOf([]int{pid})
			if err != nil {
				return use, err
			}
			if round == 0 {
				began[i] = cpu
			}
			use[i].percent = 100 * float64(cpu-began[i]) / float64(d)
			if use[i].bytes, err = ownMemory(pid); err != nil {
				return use, err
			}
		}
	}
	return use, nil
}

// ownMemory is what a process has in memory and no file holds, in bytes.
func ownMemory(pid int) (float64, error) {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/statm", pid))
	if err != nil {
		return 0, err
	}
	var size, resident, shared int
	_, err = fmt.Sscan(string(b), &size, &resident, &shared)
	return float64((resident - shared) * os.Getpagesize()), err
}

func (r *IdleResult) table() string {
	return fmt.Sprintf(`part of one processor, and memory for each volume, while no client does anything
  a host without volumes           %5.2f %%              target ≤ %g %%: %s
  one with %4d volumes attached   %5.2f %%   %4.0f KiB   target ≤ %d %%: %s
  one with their copies            %5.2f %%   %4.0f KiB
`, r.EmptyPercent, idleHostTarget, met(r.EmptyPercent <= idleHostTarget),
		r.Volumes, r.GatewayPercent, r.GatewayBytes/1024, idleVolumesTarget, met(r.GatewayPercent <= idleVolumesTarget), r.OtherPercent, r.OtherBytes/1024)
}
