package storm

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/cairnstore/cairn/chaos/guest"
	"github.com/cairnstore/cairn/proto/linux"
)

const (
	vmName      = "teller"
	vmDisk      = "320M"          // XFS wants 300
	guestWait   = 6 * time.Minute // emulated guests are slow; until the guest answers, on whatever host
	consoleWait = 20 * time.Second
	lookEvery   = 300 * time.Millisecond
	minTrades   = 3  // transactions after the last fault, before it is judged
	tellerRate  = 20 // transactions a second at most, if the scenario does not say
)

// tellerScript commits one transaction after the other to a database on each of two file
// systems, and says which was acknowledged last. The machine's disks are made at its first
// boot. At each later one they are mounted, which replays their journals, and then checked.
// It may be cut off, and given again. $gap is the pause between two transactions, in µs.
//
// SQLite commits by removing its journal, and only "extra" syncs that: with "full" a power cut
// takes the last transaction back on any disk.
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

// teller is a VM with databases.
type teller struct {
	*commands
	image    guest.Image
	rate     int // transactions a second, at most
	con      *guest.Console
	at       string       // its console's socket
	acked    atomic.Int64 // acknowledged to a client outside
	restarts int          // it was booted again, wherever
}

// GuestImage makes what the guest boots. The first time it needs Debian's packages, which a
// cell has no way to.
func GuestImage(ctx context.Context, progress func(string)) (guest.Image, error) {
	return guest.Ensure(ctx, guest.Config{Storage: true, Database: true, Progress: progress})
}

// begin makes the VM, or finds the one of earlier rounds, and has it run.
func (g *teller) begin(ctx context.Context) error {
	var list string
	if _, err := g.asking(ctx, &list, "volume", "ls", "-o", "json"); err != nil {
		return err
	}
	if !strings.Contains(list, `"`+vmName+`-1"`) {
		for _, args := range [][]string{
			{"volume", "create", vmName + "-1", vmName + "-2", "--size", vmDisk},
			{"vm", "create", vmName, "--volume", vmName + "-1", "--disk", vmName + "-2", "--memory", strconv.Itoa(guest.MemoryBytes>>20+64) + "M",
				"--kernel", g.image.Kernel, "--initrd", g.image.Initrd, "--append", g.image.Append},
		} {
			if _, err := g.ask(ctx, args...); err != nil {
				return err
			}
		}
	}
	if _, err := g.ask(ctx, "vm", "start", vmName); err != nil {
		return err
	}
	return g.await(ctx, "the guest has begun", 1)
}

// run looks at the guest until ctx ends.
func (g *teller) run(ctx context.Context) error {
	defer g.hangUp()
	for linux.Sleep(ctx, lookEvery) == nil {
		if err := g.look(context.WithoutCancel(ctx)); err != nil && !errors.Is(err, errAway) {
			return err
		}
	}
	return nil
}

// errAway says that the guest does not answer just now.
var errAway = errors.New("the guest does not answer now")

func away(err error) error { return fmt.Errorf("%w: %w", errAway, err) }

// look asks the guest what was acknowledged. A guest that was booted again must have all of
// what it had acknowledged before.
func (g *teller) look(ctx context.Context) error {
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
	first, rest, _ := strings.Cut(strings.TrimSpace(out.Text), "\n")
	n, err := strconv.ParseInt(strings.TrimSpace(first), 10, 64)
	switch {
	case err != nil || strings.TrimSpace(rest) != "":
		return fmt.Errorf("the guest saw errors: %s", out.Text)
	case n > 0 && n < g.acked.Load():
		return fmt.Errorf("the guest acknowledged transaction %d, and has only %d now", g.acked.Load(), n)
	}
	g.acked.Store(max(g.acked.Load(), n))
	g.done.Add(1)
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
	f := strings.Fields(out.Text)
	if out.Status != 0 || len(f) < 4 {
		return fmt.Errorf("the guest's file systems or databases do not open again (status %d): %s", out.Status, out.Text)
	}
	f = f[len(f)-4:] // ok N ok N
	for i, name := range []string{"ext4", "xfs"} {
		n, err := strconv.ParseInt(f[2*i+1], 10, 64)
		if err != nil || f[2*i] != "ok" || n < g.acked.Load() {
			return fmt.Errorf("the database on %s is %s with transaction %s, and %d were acknowledged", name, f[2*i], f[2*i+1], g.acked.Load())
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
	var v struct{ State, Console, Reason string }
	if err := json.Unmarshal([]byte(said), &v); err != nil {
		return err
	}
	if v.State != "running" {
		return fmt.Errorf("it is %s: %s", v.State, v.Reason)
	}
	if g.con != nil && v.Console == g.at {
		return nil
	}
	g.hangUp()
	con, err := guest.Dial(ctx, v.Console)
	if err != nil {
		return err
	}
	g.con, g.at = con, v.Console
	return nil
}

func (g *teller) hangUp() {
	if g.con != nil {
		_ = g.con.Close() // a console that is gone has nothing to say
	}
	g.con = nil
}

// await waits until the guest has acknowledged so many more.
func (g *teller) await(ctx context.Context, what string, more int64) error {
	ctx, cancel := context.WithTimeout(ctx, guestWait)
	defer cancel()
	want := g.acked.Load() + more
	var broke error
	err := g.r.Await(ctx, what, func(ctx context.Context) (bool, string, error) {
		err := g.look(ctx)
		if err != nil && !errors.Is(err, errAway) {
			broke = err
			return true, "", nil
		}
		return g.acked.Load() >= want, fmt.Sprintf("%d acknowledged, %v", g.acked.Load(), err), nil
	})
	return errors.Join(broke, err)
}

// end waits for some more transactions, and stops the guest in order.
func (g *teller) end(ctx context.Context) error {
	defer g.hangUp()
	if err := g.await(ctx, "the guest goes on after the last fault", minTrades); err != nil {
		return err
	}
	_, err := g.ask(ctx, "vm", "stop", vmName)
	return err
}
