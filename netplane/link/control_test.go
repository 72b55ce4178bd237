package link

import (
	"net"
	"testing"

	"golang.org/x/sys/unix"
)

// The accepting side, which does not probe for the MTU at first, must be told to send small packets.
func TestControlConnectionHasSmallPackets(t *testing.T) {
	l, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	dialled, err := DialControl(t.Context(), l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer dialled.Close()
	accepted, err := l.AcceptTCP()
	if err != nil {
		t.Fatal(err)
	}
	defer accepted.Close()
	raw, err := accepted.SyscallConn()
	if err != nil {
		t.Fatal(err)
	}
	var mss int
	err = control(raw, func(fd int) (err error) {
		mss, err = unix.GetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_MAXSEG)
		return err
	})
	if err != nil || mss > controlMSS {
		t.Errorf("the accepting side sends segments of %d bytes: %v", mss, err)
	}
}
