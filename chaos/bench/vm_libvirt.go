package bench

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/libvirt"
)

// libvirtKills measures how a libvirt guest recovers from gateway kills. It runs KillGateways in
// namespaces in which libvirtd can start.
func libvirtKills(ctx context.Context, l *vmLab) error {
	cmd := libvirt.Enter(ctx, l.cfg.Image, l.cfg.Bin, "bench", "vm-gateway", strconv.Itoa(l.out.Rounds))
	cmd.Env = append(cmd.Env, "CAIRN_BIN="+l.cfg.Bin)
	var said strings.Builder
	cmd.Stderr = &said
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		return fmt.Errorf("cannot start a private libvirtd: %w", err)
	}
	for lines := bufio.NewScanner(out); lines.Scan(); {
		gap, err := strconv.ParseFloat(lines.Text(), 64)
		if err != nil {
			return errors.Join(err, cmd.Wait())
		}
		l.out.Each = append(l.out.Each, gap)
		l.cfg.talk("%s %d of %d: %.3g s", l.out.Name, len(l.out.Each), l.out.Rounds, gap)
	}
	if err := cmd.Wait(); err != nil {
		l.out.Wrong = append(l.out.Wrong, fmt.Sprintf("after %d kills: %v: %s", len(l.out.Each), err, said.String()))
	}
	return ctx.Err()
}

// KillGateways prints one line per kill: the seconds until the guest wrote again.
func KillGateways(ctx context.Context, w io.Writer, n int) error {
	return libvirt.Kills(ctx, n, func(gap time.Duration) { fmt.Fprintf(w, "%.3f\n", gap.Seconds()) })
}
