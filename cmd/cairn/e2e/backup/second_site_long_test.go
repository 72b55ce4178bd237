package backup_test

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"net/http"
	"os"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/guest"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// ledger is a guest that writes record N to sector N of its first disk, and then of its second. It flushes
// each write, so at any instant the first disk has as many records as the second, or one more.
type ledger struct {
	*testkit.Guest
	image   guest.Image
	initial [2][]byte
}

const (
	recordBytes = 512
	ledgerLoop  = `while [ ! -e /tmp/stop ]; do
		for d in a b; do echo "record $d $i" | dd of=/dev/vd$d bs=512 seek=$i conv=sync,fsync,notrunc || exit; done
		i=$((i+1)); echo $i >>/tmp/count; usleep 50000
	done; touch /tmp/stopped`
)

func (l *ledger) boot(s *site) {
	l.Cluster = s.Cluster
	s.T.Cleanup(func() { s.Cairn("vm", "stop", l.Name, "--force") })                                              // QEMU would outlive the cluster
	s.OK("vm", "set", l.Name, "--kernel", l.image.Kernel, "--initrd", l.image.Initrd, "--append", l.image.Append) // standbys omit them
	s.OK("vm", "start", l.Name)
}

func (l *ledger) number(command string) int {
	n, err := strconv.Atoi(l.Sh(command))
	l.Must(err)
	return n
}

func (l *ledger) writeFrom(record int) {
	l.Sh(fmt.Sprintf("i=%d; echo $i >/tmp/count; export i; setsid sh -c '%s' >/dev/null 2>&1 &", record, ledgerLoop))
}

// written returns the number of records that are flushed on both disks.
func (l *ledger) written() int { return l.number("tail -n 1 /tmp/count") }

func (l *ledger) awaitMore() (written int) {
	before := l.written()
	testkit.Until(l.T, "the guest writes", func() bool {
		written = l.written()
		return written >= before+20
	})
	return written
}

func (l *ledger) stop() (written int) {
	written = l.number("touch /tmp/stop; until [ -e /tmp/stopped ]; do usleep 50000; done; tail -n 1 /tmp/count")
	l.OK("vm", "stop", l.Name)
	return written
}

// verify has the guest read all of both disks. They must show one instant, whose number of records it returns.
func (l *ledger) verify() int {
	l.T.Helper()
	var records [2]int
	for i, disk := range "ab" {
		records[i] = l.number(fmt.Sprintf("strings /dev/vd%c | grep -c '^record %[1]c '", disk))
		want := bytes.Clone(l.initial[i])
		for n := range records[i] {
			sector := want[n*recordBytes:][:recordBytes]
			clear(sector)
			copy(sector, fmt.Sprintf("record %c %d\n", disk, n))
		}
		if got := l.Sh(fmt.Sprintf("sha256sum /dev/vd%c", disk)); !strings.HasPrefix(got, fmt.Sprintf("%x", sha256.Sum256(want))) {
			l.T.Fatalf("disk %c differs from its initial data with the first %d records", disk, records[i])
		}
	}
	if ahead := records[0] - records[1]; ahead != 0 && ahead != 1 {
		l.T.Fatalf("the disks show different instants: they have %v records", records)
	}
	return records[1]
}

func storesIndex(r *http.Request) bool {
	return r.Method == http.MethodPut && strings.Contains(r.URL.Path, "/volumes/")
}

// A guest's site is destroyed when a backup has completed one of its two disks. The guest boots at the second
// site from the previous backup, and later moves to the rebuilt first site with all that it has written.
func TestLongSecondSite(t *testing.T) {
	storage := startSiteStorage(t)
	boot := testkit.GuestImage(t, guest.Config{Storage: true})
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Minute)
	defer cancel()
	a, b := startSite(t, "a", storage, "--hosts", "3"), startSite(t, "b", storage, "--hosts", "3")
	l := &ledger{&testkit.Guest{Ctx: ctx, Name: "web"}, boot, [2][]byte{importRandom(a.Cluster, "root", 12<<20), importRandom(a.Cluster, "data", 13<<20)}}
	a.OK("volume", "rekey", "data", "--encrypt")
	a.OK(append([]string{"vm", "create", "web", "--volume", "root", "--disk", "data"}, boot.CreateFlags(256<<20)...)...)
	l.boot(a)
	l.writeFrom(0)
	a.protect()
	b.follow(a)
	b.update()
	b.Fails("is a standby", "vm", "start", "web")

	atLeast := l.awaitMore()
	a.backUp()
	atMost := l.written() + 1 // the guest counts a record after writing it
	l.awaitMore()
	qemu := int(l.Show().Pid)
	storage.interrupt(t, storesIndex, 1, func() { a.OK("protect", "run", "prod", "--detach") }, func() {
		a.Kill()
		a.Must(syscall.Kill(qemu, syscall.SIGKILL))
		a.Must(os.RemoveAll(a.Dir))
	})

	b.update()
	b.Fails("--force", "standby", "promote", "web")
	b.OK("standby", "promote", "--all", "--force")
	l.boot(b)
	recovered := l.verify()
	if recovered < atLeast || recovered > atMost {
		t.Fatalf("the second site has %d records, but the last complete backup had %d to %d", recovered, atLeast, atMost)
	}
	l.writeFrom(recovered)
	b.protect()

	a = startSite(t, "a", storage, "--hosts", "3")
	a.follow(b)
	a.update()
	l.awaitMore()
	b.Refuses("stop", "standby", "demote", "web", "--to", a.id())
	written := l.stop()
	b.OK("standby", "demote", "web", "--to", a.id())
	a.OK("standby", "promote", "web")
	b.Fails("is a standby", "vm", "start", "web")
	l.boot(a)
	if got := l.verify(); got != written {
		t.Fatalf("the guest has returned with %d of its %d records", got, written)
	}
	t.Logf("%d records after the failover, and %d after the return", recovered, written)

	// The rebuilt site uses its old repository, and the second site follows it again.
	l.writeFrom(written)
	l.awaitMore()
	l.stop()
	a.protect()
	b.update()
	for _, disk := range []string{"root", "data"} {
		wantContents(b.Cluster, disk+"@"+b.point("web"), a.Image(disk))
	}
	a.AwaitRecovery()
	b.AwaitRecovery()
}
