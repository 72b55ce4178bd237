// This file measures the CPU and memory use of idle hosts.

package bench

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/internal/linux"
	nbdclient "github.com/cairnstore/cairn/nbd/client"
)

// Targets for an idle host's CPU use, in percent of one core.
const (
	idleHostTarget    = 0.5
	idleVolumesTarget = 2
)

// IdleConfig configures RunIdle. Each is the measurement period.
type IdleConfig struct {
	Config
	Volumes int
}

// IdleResult is what `cairn bench idle -o json` prints.
type IdleResult struct {
	Volumes        int     `json:"volumes"`
	EmptyPercent   float64 `json:"emptyHostPercent"` // of one core, for a host without volumes
	GatewayPercent float64 `json:"gatewayPercent"`   // the host on which all volumes are attached
	OtherPercent   float64 `json:"otherHostPercent"` // a host that only stores replicas
	GatewayBytes   float64 `json:"gatewayBytesPerVolume"`
	OtherBytes     float64 `json:"otherHostBytesPerVolume"`
}

// RunIdle measures the resource use of an idle host, first without volumes and then with many
// attached volumes that each have data and a client.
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
		empty, err := s.idleUsage(ctx, cfg.Each)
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
			if _, err := c.WriteAt(someBlock, 0); err != nil {
				return nil, err
			}
		}
		full, err := s.idleUsage(ctx, cfg.Each)
		n := float64(max(cfg.Volumes, 1))
		return &IdleResult{cfg.Volumes, empty[0].percent, full[0].percent, full[1].percent, (full[0].bytes - empty[0].bytes) / n, (full[1].bytes - empty[1].bytes) / n}, err
	})
}

// idleUsage is a process's CPU use, in percent of one core, and its memory.
type idleUsage struct{ percent, bytes float64 }

// idleUsage measures the gateway's host and one other for d, after waiting d/5.
func (s *cairnSide) idleUsage(ctx context.Context, d time.Duration) (use [2]idleUsage, err error) {
	var began [2]time.Duration
	for round, pause := range []time.Duration{d / 5, d} {
		if err := linux.Sleep(ctx, pause); err != nil {
			return use, err
		}
		for i, host := range []string{gatewayHost, victimHost} {
			pid, err := s.Pid(host)
			if err != nil {
				return use, err
			}
			cpu, err := machines.CPUTime([]int{pid})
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

// ownMemory returns a process's resident anonymous memory in bytes.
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
	return fmt.Sprintf(`idle CPU use (percent of one core) and memory per volume
  host without volumes             %5.2f %%              target ≤ %g %%: %s
  host with %4d volumes attached  %5.2f %%   %4.0f KiB   target ≤ %d %%: %s
  host with their replicas         %5.2f %%   %4.0f KiB
`, r.EmptyPercent, idleHostTarget, met(r.EmptyPercent <= idleHostTarget),
		r.Volumes, r.GatewayPercent, r.GatewayBytes/1024, idleVolumesTarget, met(r.GatewayPercent <= idleVolumesTarget), r.OtherPercent, r.OtherBytes/1024)
}
