// This file implements the guest load: a real VM whose databases must keep every acknowledged
// transaction.

package storm

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/cairnstore/cairn/chaos/cluster"
	"github.com/cairnstore/cairn/chaos/rig/guest"
	"github.com/cairnstore/cairn/internal/linux"
)

const (
	vmName      = "teller"
	vmDisk      = "320M"          // XFS needs 300
	guestWait   = 6 * time.Minute // for the guest to respond on any host; emulated guests are slow
	consoleWait = 20 * time.Second
	lookEvery   = 300 * time.Millisecond
	minTrades   = 3  // transactions required after the last fault
	tellerRate  = 20 // maximum transactions per second, unless the scenario sets a rate
)

// tellerScript commits transactions one by one to a database on each of two file systems, and
// records the last acknowledged one. It formats the disks on the first boot. On later boots it
// mounts them, which replays their journals, and then checks them. It is safe to interrupt and
// rerun. $gap is the pause between transactions in µs.
//
// SQLite commits by removing its journal, and only synchronous=extra syncs the removal. With
// "full", a power cut can undo the last transaction on any disk.
const tellerScript = `
mkdir -p /a /b
begin() {
  if ! grep -q " $2 " /proc/mounts; then
    blkid $1 >/dev/null 2>&1 || $3 $1 >/dev/null 2>&1 || exit 4
    mount $1 $2 && umount $2 || exit 3
    $4 $1 >/tmp/checked 2>&1 || { cat /tmp/checked; exit 7; }
    mount $1 $2 || exit 3
  fi
  sqlite3 $2/db 'create table if not exists t(n integer primary key)' || exit 5
}
begin /dev/vda /a 'mkfs.ext4 -q -F' 'e2fsck -fn'
begin /dev/vdb /b 'mkfs.xfs -q -f' 'xfs_repair -n'
for d in /a /b; do sqlite3 $d/db 'pragma integrity_check; select ifnull(max(n),0) from t'; done
mkdir /tmp/begun || exit 6
(i=$(sqlite3 /a/db 'select ifnull(max(n),0) from t'); while i=$((i+1)); do
  for d in /a /b; do sqlite3 $d/db "pragma synchronous=extra; insert or ignore into t values($i)" || exit; done
  echo $i >/tmp/n && mv /tmp/n /tmp/acked
  usleep $gap
done) </dev/null >/dev/null 2>/tmp/err &
`

// teller is the VM that runs the databases.
type teller struct {
	*commands
	image    guest.Image
	rate     int // maximum transactions per second
	con      guest.Session
	acked    atomic.Int64 // last transaction acknowledged to the outside
	restarts int          // reboots, on any host
}

// GuestImage builds the guest's kernel and initrd. The first call downloads Debian packages, which
// is impossible inside a cell.
func GuestImage(ctx context.Context, progress func(string)) (guest.Image, error) {
	return guest.Ensure(ctx, guest.Config{Storage: true, Database: true, Progress: progress})
}

// begin creates the VM, unless an earlier round has, and starts it.
func (g *teller) begin(ctx context.Context) error {
	var list string
	if _, err := g.asking(ctx, &list, "volume", "ls", "-o", "json"); err != nil {
		return err
	}
	if !strings.Contains(list, `"`+vmName+`-1"`) {
		for _, args := range [][]string{
			{"volume", "create", vmName + "-1", vmName + "-2", "--size", vmDisk},
			append([]string{"vm", "create", vmName, "--volume", vmName + "-1", "--disk", vmName + "-2"}, g.image.CreateFlags(guest.MemoryBytes+64<<20)...),
		} {
			if _, err := g.ask(ctx, args...); err != nil {
				return err
			}
		}
	}
	if _, err := g.ask(ctx, "vm", "start", vmName); err != nil {
		return err
	}
	return g.await(ctx, "the guest has started", 1)
}

// guest polls the guest until ctx ends, and watches for instances of it on hosts that have lost it.
func (p *play) guest(ctx context.Context) error {
	ctx, stop := context.WithCancel(ctx)
	stray := make(chan error, 1)
	go func() {
		stray <- (&fleet{commands: p.teller.commands, names: []string{vmName}, mayStrand: true}).watch(ctx)
		stop()
	}()
	err := p.teller.run(ctx)
	stop()
	return cmp.Or(<-stray, err)
}

// run polls the guest until ctx ends.
func (g *teller) run(ctx context.Context) error {
	defer g.hangUp()
	for linux.Sleep(ctx, lookEvery) == nil {
		if err := g.poll(context.WithoutCancel(ctx)); err != nil && !errors.Is(err, errAway) {
			return err
		}
	}
	return nil
}

// errAway means that the guest is temporarily unreachable.
var errAway = errors.New("the guest is not responding")

func away(err error) error { return fmt.Errorf("%w: %w", errAway, err) }

// poll reads the guest's last acknowledged transaction. A rebooted guest must still have everything
// that it acknowledged before.
func (g *teller) poll(ctx context.Context) error {
	whole := ctx
	ctx, cancel := context.WithTimeout(ctx, consoleWait)
	defer cancel()
	if err := g.connect(ctx); err != nil {
		return away(err)
	}
	out, err := g.con.Run(ctx, "test -e /tmp/begun || exit 9; cat /tmp/acked 2>/dev/null || echo 0; cat /tmp/err; dmesg | grep -i -e 'I/O error' -e 'EXT4-fs error' -e 'XFS.*corrupt'")
	if err != nil {
		g.hangUp()
		return away(err)
	}
	if out.Status == 9 {
		return g.boot(whole)
	}
	return g.judgeProgress(out)
}

// judgeProgress checks a running guest's last acknowledged transaction, and its errors.
func (g *teller) judgeProgress(out guest.Output) error {
	first, rest, _ := strings.Cut(strings.TrimSpace(out.Text), "\n")
	n, err := strconv.ParseInt(strings.TrimSpace(first), 10, 64)
	switch {
	case err != nil || strings.TrimSpace(rest) != "":
		return fmt.Errorf("the guest saw errors: %s", out.Text)
	case n > 0 && n < g.acked.Load():
		return fmt.Errorf("the guest acknowledged transaction %d, but now has only %d", g.acked.Load(), n)
	}
	g.acked.Store(max(g.acked.Load(), n))
	return nil
}

// boot prepares a guest that has just started.
func (g *teller) boot(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, guestWait)
	defer cancel()
	out, err := g.con.Run(ctx, fmt.Sprint("gap=", 1_000_000/g.rate, tellerScript))
	if err != nil {
		g.hangUp()
		return away(err)
	}
	return g.judgeBoot(out)
}

// judgeBoot checks the output of tellerScript.
func (g *teller) judgeBoot(out guest.Output) error {
	f := strings.Fields(out.Text)
	if out.Status != 0 || len(f) < 4 {
		return fmt.Errorf("the guest's file systems or databases cannot be reopened (status %d): %s", out.Status, out.Text)
	}
	f = f[len(f)-4:] // ok N ok N
	for i, name := range []string{"ext4", "xfs"} {
		n, err := strconv.ParseInt(f[2*i+1], 10, 64)
		if err != nil || f[2*i] != "ok" || n < g.acked.Load() {
			return fmt.Errorf("the database on %s is %s at transaction %s, but %d were acknowledged", name, f[2*i], f[2*i+1], g.acked.Load())
		}
	}
	if g.acked.Load() > 0 {
		g.restarts++
	}
	return nil
}

func (g *teller) connect(ctx context.Context) error {
	var said string
	if _, err := g.asking(ctx, &said, "vm", "show", vmName, "-o", "json"); err != nil {
		return err
	}
	var v cluster.VM
	if err := json.Unmarshal([]byte(said), &v); err != nil {
		return err
	}
	if v.State != "running" {
		return fmt.Errorf("it is %s: %s", v.State, v.Reason)
	}
	return g.con.Connect(ctx, v.Console)
}

func (g *teller) hangUp() {
	_ = g.con.Close() // the console may be gone
}

// await waits until the guest has acknowledged the given number of further transactions.
func (g *teller) await(ctx context.Context, what string, more int64) error {
	ctx, cancel := context.WithTimeout(ctx, guestWait)
	defer cancel()
	want := g.acked.Load() + more
	var broke error
	err := g.r.Await(ctx, what, func(ctx context.Context) (bool, string, error) {
		err := g.poll(ctx)
		if err != nil && !errors.Is(err, errAway) {
			broke = err
			return true, "", nil
		}
		return g.acked.Load() >= want, fmt.Sprintf("%d acknowledged, %v", g.acked.Load(), err), nil
	})
	return errors.Join(broke, err)
}

// end waits for a few more transactions and shuts the guest down cleanly.
func (g *teller) end(ctx context.Context) error {
	defer g.hangUp()
	if err := g.await(ctx, "the guest continues after the last fault", minTrades); err != nil {
		return err
	}
	if err := g.alone(ctx); err != nil {
		return err
	}
	_, err := g.ask(ctx, "vm", "stop", vmName)
	return err
}

// alone checks that one instance of the guest is left after the faults.
func (g *teller) alone(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, strayMost)
	defer cancel()
	err := g.r.Await(ctx, "the guest runs on one host", func(context.Context) (bool, string, error) {
		on, err := g.r.MachinesOf(vmName)
		return len(on) == 1, fmt.Sprint("it runs on ", on), err
	})
	if err != nil {
		return broken{"P9", err}
	}
	return nil
}
