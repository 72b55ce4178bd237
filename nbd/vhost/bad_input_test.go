package vhost

import (
	"errors"
	"io"
	"net"
	"os"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/chaos/rig/virtio"
)

// A bad virtqueue stops its device until the guest resets it, and no other device.
func TestBadRingStopsOnlyItsDevice(t *testing.T) {
	r, other := start(t, virtio.Config{Queues: 2}), newRig(t, virtio.Config{})
	other.srv = r.srv
	other.connect()
	const next, write, indirect = virtio.DescNext, virtio.DescWrite, virtio.DescIndirect
	head, result := r.data(0, requestHeadBytes), r.data(16, 1)
	chain := func(first virtio.Range, flags, to int) func() {
		return func() {
			r.q.Describe(0, first, flags, to)
			r.q.Describe(1, result, write, 0)
			r.q.Describe(2, head, 0, 0)
			r.q.Offer(0)
		}
	}
	for _, c := range []struct {
		says  string
		offer func()
	}{
		{"starts at descriptor 256", func() { r.q.Offer(ringMax) }},
		{"continues at descriptor 256", chain(head, next, ringMax)},
		{"has a loop", chain(virtio.Range{}, next, 0)},
		{"outside the guest's memory", chain(virtio.Range{Addr: len(r.m.Memory) - 8, Bytes: 16}, next, 1)},
		{"outside the guest's memory", chain(virtio.Range{Addr: -8, Bytes: 16}, next, 1)},
		{"more than 512 ranges", chain(r.data(0, 8*mib), next, 0)},
		{"4 GiB or more", func() {
			r.q.Describe(0, head, next, 1)
			r.q.Describe(1, r.data(0, 1<<32-1), write, 0)
			r.q.Offer(0)
		}},
		{"follows a writable one", chain(result, next|write, 2)},
		{"no header", chain(r.data(0, 15), next, 1)},
		{"no room for its result", chain(head, 0, 0)},
		{"nested", chain(virtio.Range{Bytes: 16}, indirect, 0)},
		{"of odd size", chain(r.data(0, 17), indirect, 0)},
		{"descriptor 0 of 0", chain(r.data(0, 0), indirect, 0)},
		{"starts two requests", func() { chain(head, next, 1)(); r.q.Offer(0) }},
		{"257 ahead", func() {
			for range ringMax + 1 {
				r.q.Offer(0)
			}
		}},
	} {
		c.offer()
		must(t, r.q.Kick())
		r.await("it stops", func() bool { return r.dev.Status().Trouble != "" })
		if st := r.dev.Status(); !strings.Contains(st.Trouble, c.says) || st.Connection != 1 {
			t.Errorf("want %q: %+v", c.says, st)
		}
		r.m.Queues[1].Add(0, virtio.Request{Type: virtio.Flush})
		must(t, r.m.Queues[1].Kick())
		other.ok(virtio.Flush, 0)
		if stopped, err := r.m.Stop(); err != nil || stopped[1] != 0 {
			t.Errorf("%s: its other queue went on to %v, %v", c.says, stopped, err)
		}
		must(t, errors.Join(r.m.Reset(), r.m.Start()))
		r.ok(virtio.Flush, 0)
	}
}

func memfd(t testing.TB, size int64, seals int) int {
	t.Helper()
	fd, err := unix.MemfdCreate("test", unix.MFD_CLOEXEC|unix.MFD_ALLOW_SEALING)
	must(t, err)
	t.Cleanup(func() { must(t, unix.Close(fd)) })
	must(t, unix.Ftruncate(fd, size))
	_, err = unix.FcntlInt(uintptr(fd), unix.F_ADD_SEALS, seals)
	must(t, err)
	return fd
}

func words(v ...uint64) (b []byte) {
	for _, w := range v {
		b = le.AppendUint64(b, w)
	}
	return b
}

func send(c *net.UnixConn, b []byte, fds ...int) error {
	var oob []byte
	if len(fds) > 0 {
		oob = unix.UnixRights(fds...)
	}
	_, _, err := c.WriteMsgUnix(b, oob, nil)
	return err
}

func openFiles(t *testing.T) int {
	t.Helper()
	all, err := os.ReadDir("/proc/self/fd")
	must(t, err)
	return len(all)
}

// A bad message ends the connection and leaks no descriptor, and the device connects again.
func TestBadMessageEndsConnection(t *testing.T) {
	r := newRig(t, virtio.Config{})
	good, second, unsealed, huge := memfd(t, mib, unix.F_SEAL_SHRINK), memfd(t, mib, unix.F_SEAL_SHRINK), memfd(t, mib, 0), memfd(t, 1<<40, unix.F_SEAL_SHRINK)
	oneRegion := encode(setMemTable, 0, words(1, 0, mib, 0, 0))
	files := openFiles(t)
	for name, c := range map[string]struct {
		message []byte
		fds     []int
	}{
		"unknown request":       {encode(99, 0, nil), []int{good}},
		"a reply":               {encode(getFeatures, flagReply, nil), nil},
		"huge body":             {le.AppendUint32(words(setFeatures|flagVersion<<32), 1<<32-1), nil},
		"short body":            {encode(setVringAddr, 0, words(0)), nil},
		"stray descriptor":      {encode(getFeatures, 0, nil), []int{good}},
		"too many descriptors":  {oneRegion, []int{good, good, good, good, good, good, good, good, good}},
		"unknown feature":       {encode(setFeatures, 0, words(1<<34)), nil},
		"unsealed memory":       {oneRegion, []int{unsealed}},
		"more than the VM has":  {oneRegion, []int{huge}},
		"two files":             {encode(setMemTable, 0, words(2, 0, mib, 0, 0, mib, mib, mib, 0)), []int{good, second}},
		"region beyond file":    {encode(setMemTable, 0, words(1, 0, mib, 0, pageBytes)), []int{good}},
		"region wraps around":   {encode(setMemTable, 0, words(1, 1<<64-pageBytes, mib, 0, 0)), []int{good}},
		"unsealed log":          {encode(setLogBase, 0, words(pageBytes, 0)), []int{unsealed}},
		"log beyond file":       {encode(setLogBase, 0, words(mib+8, 0)), []int{good}},
		"huge log":              {encode(setLogBase, 0, words(1<<40, 0)), []int{huge}},
		"small in-flight":       {encode(setInflightFD, 0, words(8, 0, 0)), []int{good}},
		"too many queues":       {encode(getInflightFD, 0, words(0, 0, queuesMax+1)), nil},
		"no such queue":         {encode(setVringNum, 0, words(queuesMax)), nil},
		"call is no eventfd":    {encode(setVringCall, 0, words(0)), []int{good}},
		"start without region":  {encode(setVringKick, 0, words(0)), []int{r.q.Call}},
		"config beyond its end": {encode(getConfig, 0, append(words(configMax|4<<32), make([]byte, 8)...)), nil},
	} {
		conn := r.dial(nil)
		must(t, send(conn, c.message, c.fds...))
		if n, err := conn.Read(make([]byte, 1)); n > 0 || err != io.EOF && !errors.Is(err, unix.ECONNRESET) {
			t.Fatalf("%s: the connection stays: %d, %v", name, n, err)
		}
		must(t, conn.Close())
		conn = r.accept()
		r.dev.Close()
		r.await("the device ends", func() bool { return isClosed(r.dev.done) })
		must(t, conn.Close())
	}
	if now := openFiles(t); now > files {
		t.Errorf("%d files are open, and %d were before", now, files)
	}
}

// A front end that makes its interrupts block does not block the volume, nor the end of the device.
func TestBlockedInterrupt(t *testing.T) {
	r := start(t, virtio.Config{Without: virtio.FeatureEventIdx})
	r.vol.with(func() { r.vol.keep = true })
	r.add(0, virtio.Flush, 0)
	r.add(1, virtio.Flush, 0)
	ops := r.awaitKept(2)
	r.vol.with(func() { r.vol.kept = ops[1:] })
	_, _ = unix.Read(r.q.Call, make([]byte, 8)) // it may be empty
	_, err := unix.Write(r.q.Call, u64(1<<64-2))
	must(t, errors.Join(err, unix.SetNonblock(r.q.Call, false)))
	r.vol.perform(ops[0])
	r.await("the first is answered", func() bool { got, _ := r.q.Poll(); return len(got) > 0 })
	r.vol.release()
}
