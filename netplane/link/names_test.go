package link

import (
	"bytes"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
)

// answerLoopback is a name server that gives every name the address 127.0.0.1.
func answerLoopback(c net.PacketConn) {
	const header = 12
	b := make([]byte, 1500)
	for {
		_, from, err := c.ReadFrom(b)
		if err != nil {
			return
		}
		end := header + bytes.IndexByte(b[header:], 0) + 5 // the name, its type and its class
		reply := append([]byte{b[0], b[1], 0x81, 0x80, 0, 1, 0, 0, 0, 0, 0, 0}, b[header:end]...)
		if b[end-3] == 1 { // type A
			reply[7] = 1
			reply = append(reply, 0xc0, header, 0, 1, 0, 1, 0, 0, 0, 60, 0, 4, 127, 0, 0, 1)
		}
		_, _ = c.WriteTo(reply, from) // the lookup reports a loss
	}
}

// The system's resolver would wait for the first server for longer than any lookup may take.
func TestSilentFirstNameServer(t *testing.T) {
	if !testenv.InOwnMounts(t) {
		return
	}
	conf := "options timeout:120\n"
	for i, ip := range []string{"127.0.53.1", "127.0.53.2"} {
		c, err := net.ListenPacket("udp", ip+":53")
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		if conf += "nameserver " + ip + "\n"; i > 0 {
			go answerLoopback(c)
		}
	}
	etc := t.TempDir()
	if err := os.WriteFile(filepath.Join(etc, "resolv.conf"), []byte(conf), 0o644); err != nil {
		t.Fatal(err)
	}
	if err := unix.Mount(etc, "/etc", "", unix.MS_BIND, ""); err != nil {
		t.Fatal(err)
	}
	at := listenOn(t, Config{Addr: "own.cairn.test:0"}).all()
	port := at[strings.LastIndex(at, ":"):]
	for _, addr := range []string{"peer.cairn.test" + port, "first.cairn.test" + port + ",second.cairn.test" + port} {
		c, err := DialControl(t.Context(), addr)
		if err != nil {
			t.Fatal(err)
		}
		if err := c.Close(); err != nil {
			t.Error(err)
		}
	}
}
