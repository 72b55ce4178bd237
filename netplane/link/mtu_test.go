package link

import (
	"encoding/binary"
	"net"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// manualPaths returns a prober whose rounds the test runs.
func manualPaths(t *testing.T) *Paths {
	p := NewPaths(PathsConfig{Every: time.Hour, Single: true})
	t.Cleanup(func() {
		if err := p.Close(); err != nil {
			t.Error(err)
		}
	})
	return p
}

// rounds runs n rounds on a peer's only path, which carries packets up to mtu, and returns the number of
// rounds with probes.
func rounds(p *Paths, w *path, n, mtu int) (probed int) {
	for range n {
		before := w.sent
		if p.tick(); w.sent == before {
			continue
		}
		probed++
		for _, size := range append([]int{probeBytes + w.headers(), maxProbe}, packetSizes...) {
			if size <= mtu {
				b := make([]byte, size-w.headers())
				copy(b, probeMagic[:])
				binary.BigEndian.PutUint64(b[8:], w.id)
				binary.BigEndian.PutUint64(b[16:], w.sent)
				p.answered(b)
			}
		}
	}
	return probed
}

// An idle path is probed rarely, and still follows its MTU down and up.
func TestOnlyPathFollowsMTU(t *testing.T) {
	addr := listenOn(t, Config{Addr: "127.0.0.21:0"}).all()
	p := manualPaths(t)
	p.Watch(addr)
	w := p.peers[addr].paths[0]
	for _, mtu := range []int{0, maxProbe, 1500, 1400, maxProbe, 0} { // 0: it answers no probes
		rounds(p, w, 4*onlyEvery, mtu)
		if n := rounds(p, w, 10*onlyEvery, mtu); n != 10 {
			t.Errorf("MTU %d: probes in %d rounds, want 10", mtu, n)
		}
		st := p.States()
		if mtu == 0 && len(st) > 0 || mtu > 0 && (len(st) != 1 || st[0].Packet != mtu || st[0].MTU != maxProbe || st[0].Name != "stable") {
			t.Errorf("MTU %d: %+v", mtu, st)
		}
		if narrow := mtu > 0 && mtu < maxProbe; suspects.has(w.remote.Addr()) != narrow || (w.mss() > 0) != narrow {
			t.Errorf("MTU %d: segments of %d bytes; small ones for other ports: %v", mtu, w.mss(), !narrow)
		}
	}
	rounds(p, w, 2*onlyEvery, maxProbe)
	w.failed()
	p.measure(t.Context(), addr)
	if w.passed(1500); w.mss() != 1460 {
		t.Errorf("segments of %d bytes after a stall and the first reply", w.mss())
	}
}

func TestPeerIsProbedByName(t *testing.T) {
	l := listenOn(t, Config{Addr: "localhost:0", Echo: true})
	addr := "localhost" + l.all()[strings.LastIndex(l.all(), ":"):]
	p := manualPaths(t)
	c, err := Dialer{Paths: p, Timeout: time.Minute}.Dial(t.Context(), addr)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	await(t, "the measurement", func() bool {
		st := p.States()
		return len(st) == 1 && st[0].Peer == addr && st[0].Packet == maxProbe && st[0].Conns == 1
	})
}

func TestSmallSegmentsAfterStallWithoutProbes(t *testing.T) {
	addr := listenOn(t, Config{Addr: "127.0.0.22:0"}).all()
	defer suspects.remove(ipOf(addr))
	for _, stalled := range []bool{false, true} {
		nc, err := Dialer{}.Dial(t.Context(), addr)
		if err != nil {
			t.Fatal(err)
		}
		c, mss := nc.(*Conn), 0
		err = control(c.raw, func(fd int) (err error) {
			mss, err = unix.GetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_MAXSEG)
			return err
		})
		if err != nil || (mss <= controlMSS) != stalled {
			t.Errorf("after a stall: %v; segments of %d bytes: %v", stalled, mss, err)
		}
		c.way.stalled()
		c.abort()
	}
}

// Earlier versions did not need the UDP port of a single address.
func TestListenWithoutTheEchoPort(t *testing.T) {
	taken, err := net.ListenPacket("udp", "127.0.0.23:0")
	if err != nil {
		t.Fatal(err)
	}
	defer taken.Close()
	listenOn(t, Config{Addr: taken.LocalAddr().String(), Echo: true})
}
