package nic

import (
	"bytes"
	"encoding/binary"
	"errors"
	"net"
	"slices"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/netplane/gate"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// inNetwork runs f in a private network namespace that has a bridge named br.
func inNetwork(t *testing.T, f func(*gate.Gate)) {
	testenv.Root(t)
	g, err := gate.Open(t.TempDir())
	check(t, err)
	check(t, g.Until(linux.SinceBoot()+time.Hour))
	th, err := linux.NewThread(func() error { return unix.Unshare(unix.CLONE_NEWNET) })
	check(t, err)
	defer th.Close()
	check(t, th.Do(func() error {
		br := &netlink.Bridge{Name: "br", MTU: 9000}
		if err := errors.Join(netlink.LinkAdd(br), netlink.LinkSetUp(br)); err != nil {
			return err
		}
		f(g)
		return g.Close()
	}))
}

// discover builds a DHCPDISCOVER as QEMU would write it to the tap.
func discover(mac net.HardwareAddr) []byte {
	f := make([]byte, 10+278) // a virtio-net header without offloads, then the frame up to its options
	frame := f[10:]
	copy(frame, bytes.Repeat([]byte{255}, 6))
	copy(frame[6:], mac)
	copy(frame[12:], []byte{8, 0, 0x45, 0})
	binary.BigEndian.PutUint16(frame[16:], 278-14+8)
	copy(frame[22:], []byte{64, 17})
	copy(frame[34:], []byte{0, 68, 0, 67})
	copy(frame[42:], []byte{1, 1, 6, 0, 7, 7, 7, 7})
	copy(frame[70:], mac)
	return append(f, 0x63, 0x82, 0x53, 0x63, 53, 1, 1, 255)
}

func TestTapJoinsBridgeAndServesDHCP(t *testing.T) {
	inNetwork(t, func(g *gate.Gate) {
		card := &pb.NIC{Name: "nic0", Bridge: "br", Vlan: 5, Mac: "02:00:00:00:00:01", Addrs: []string{"10.0.0.5/24"}}
		name := TapName("/dir", "web", "nic0")
		tap, err := Tap(g, name, "web", card, false)
		check(t, err)
		if l, err := netlink.LinkByName(name); err != nil || l.Attrs().MasterIndex != 0 || l.Attrs().Flags&net.FlagUp != 0 {
			t.Errorf("before it joins it is %+v, %v", l, err)
		}
		check(t, unix.IoctlSetInt(int(tap.Fd()), unix.TUNSETPERSIST, 1)) // as a compromised QEMU could
		check(t, tap.Close())
		tap, err = Tap(g, name, "web", card, false)
		check(t, err)
		check(t, errors.Join(Join(name, card), Join(name, card)))
		l, err := netlink.LinkByName(name)
		check(t, err)
		br, err := netlink.LinkByName("br")
		check(t, err)
		if a := l.Attrs(); a.MasterIndex != br.Attrs().Index || a.MTU != 9000 || br.Attrs().MTU != 9000 || a.HardwareAddr.String() != "fe:00:00:00:00:01" || a.Flags&net.FlagUp == 0 {
			t.Errorf("on a bridge it is %+v", a)
		}

		a, err := Answer(name, card)
		check(t, err)
		mac, _ := net.ParseMAC(card.Mac)
		_, err = tap.Write(discover(mac))
		check(t, err)
		told := make([]byte, 2048)
		for n := 0; !bytes.Equal(told[10+58:10+62], []byte{10, 0, 0, 5}); { // skip any other packets from the kernel
			fds := []unix.PollFd{{Fd: int32(tap.Fd()), Events: unix.POLLIN}}
			if n, err = unix.Poll(fds, 20_000); n == 0 || err != nil {
				t.Fatalf("no answer: %v", err)
			}
			_, err = tap.Read(told)
			check(t, err)
		}
		if s, err := Stat(name, card); err != nil || s.TxPackets != 1 || s.RxPackets == 0 || s.Forged+s.Closed != 0 {
			t.Errorf("it has passed %+v, %v", s, err)
		}
		check(t, errors.Join(a.Close(), tap.Close()))
		if _, err := netlink.LinkByName(name); !errors.As(err, &netlink.LinkNotFoundError{}) {
			t.Errorf("it is left behind: %v", err)
		}
	})
}

func TestJoinRejectsInvalidBridges(t *testing.T) {
	inNetwork(t, func(*gate.Gate) {
		check(t, netlink.LinkAdd(&netlink.Veth{Name: "a", PeerName: "b"}))
		for name, want := range map[string]status.Kind{"none": status.NotFound, "a": status.Invalid} {
			if err := Join("b", &pb.NIC{Bridge: name}); !errors.Is(err, want) {
				t.Errorf("bridge %s: %v", name, err)
			}
		}
		if a, err := Answer("b", &pb.NIC{Mac: "02:00:00:00:00:01"}); a != nil || err != nil {
			t.Errorf("a card without an address is answered: %v, %v", a, err)
		}
	})
}

func TestMTUMustFitTheBridge(t *testing.T) {
	inNetwork(t, func(*gate.Gate) {
		if err := Fits(&pb.NIC{Bridge: "br", Mtu: 9000}); err != nil {
			t.Error(err)
		}
		if err := Join("tap", &pb.NIC{Bridge: "br", Mtu: 9001}); !errors.Is(err, status.Unsupported) {
			t.Errorf("a larger MTU: %v", err)
		}
	})
}

// The settings of a definition reach the firewall, and the bridge if that filters VLANs.
func TestTrunkReachesAnotherVLAN(t *testing.T) {
	for name, filtering := range map[string]*bool{"plain": nil, "filtering": new(true)} {
		t.Run(name, func(t *testing.T) {
			unsupported := false
			inNetwork(t, func(g *gate.Gate) {
				err := netlink.LinkAdd(&netlink.Bridge{Name: "br1", VlanFiltering: filtering})
				if unsupported = errors.Is(err, unix.EOPNOTSUPP); unsupported {
					return
				}
				check(t, errors.Join(err, netlink.LinkSetUp(&netlink.Bridge{Name: "br1"})))
				var taps []int
				for _, card := range []*pb.NIC{
					{Name: "nic0", Bridge: "br1", Mac: "02:00:00:00:00:01", Trunks: []string{"1-20"}, ExtraMacs: []string{"02:00:00:00:00:09"}, BandwidthBytes: 1 << 20},
					{Name: "nic1", Bridge: "br1", Mac: "02:00:00:00:00:02", Vlan: 20},
					{Name: "nic2", Bridge: "br1", Mac: "02:00:00:00:00:03"},
				} {
					tap, err := Tap(g, card.Name, "web", card, false)
					check(t, errors.Join(err, Join(card.Name, card)))
					defer func() { check(t, tap.Close()) }()
					taps = append(taps, int(tap.Fd()))
					check(t, unix.SetNonblock(taps[len(taps)-1], true))
				}
				for to, tag := range map[int][]byte{1: {0x81, 0, 0, 20}, 2: nil} {
					payload := bytes.Repeat([]byte{byte(to), 0xca}, 30)
					_, err := unix.Write(taps[0], slices.Concat(make([]byte, 10), bytes.Repeat([]byte{255}, 6), []byte{2, 0, 0, 0, 0, 9}, tag, []byte{0x88, 0xb5}, payload))
					check(t, err)
					for i, tap := range taps {
						got, buf := false, make([]byte, 2048)
						for n, err := unix.Read(tap, buf); err == nil; n, err = unix.Read(tap, buf) {
							got = got || bytes.HasSuffix(buf[:n], payload)
						}
						if got != (i == to) {
							t.Errorf("nic%d gets the frame for nic%d: %v", i, to, got)
						}
					}
				}
			})
			if unsupported {
				repeatInUserModeLinux(t)
			}
		})
	}
}
