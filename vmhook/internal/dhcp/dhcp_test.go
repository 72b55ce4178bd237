package dhcp

import (
	"bytes"
	"encoding/binary"
	"net"
	"net/netip"
	"testing"
)

var card = Card{MAC: net.HardwareAddr{2, 0, 0, 0, 0, 1}, Addr: netip.MustParsePrefix("10.0.0.5/24"), Gateway: netip.MustParseAddr("10.0.0.1"),
	DNS: []netip.Addr{netip.MustParseAddr("fd00::1"), netip.MustParseAddr("9.9.9.9")}, MTU: 9000}

// question builds a guest's DHCP message with the given options.
func question(kind byte, more ...byte) []byte {
	f := make([]byte, atOptions)
	copy(f[6:], card.MAC)
	copy(f[12:], []byte{8, 0, 0x45})
	f[atIP+9] = 17
	copy(f[atUDP:], []byte{0, clientPort, 0, serverPort})
	copy(f[atBOOTP:], []byte{request, 1, 6, 0, 1, 2, 3, 4, 0, 0, 0x80, 0})
	copy(f[atBOOTP+28:], card.MAC)
	f = binary.BigEndian.AppendUint32(f, magic)
	f = append(append(f, optPad, optKind, 1, kind), more...)
	return append(f, optEnd)
}

func TestAnswerByMessageType(t *testing.T) {
	renews := question(ask)
	copy(renews[atBOOTP+12:], []byte{10, 0, 0, 5})
	for name, c := range map[string]struct {
		frame []byte
		want  byte // 0: none
	}{
		"looks for a server":        {question(discover), offer},
		"takes it":                  {question(ask, optServer, 4, 10, 0, 0, 1, optWanted, 4, 10, 0, 0, 5), ack},
		"had it before":             {question(ask, optWanted, 4, 10, 0, 0, 5), ack},
		"renews it":                 {renews, ack},
		"had another":               {question(ask, optWanted, 4, 10, 0, 0, 6), nak},
		"takes another server's":    {question(ask, optServer, 4, 10, 0, 0, 2, optWanted, 4, 10, 0, 0, 5), 0},
		"gives it back":             {question(7), 0},
		"an option that is cut":     {append(question(discover)[:atOptions+5], optKind, 9), 0},
		"a frame that is too short": {question(discover)[:100], 0},
	} {
		got := Answer(c.frame, &card)
		if c.want == 0 {
			if got != nil {
				t.Errorf("%s: %x", name, got)
			}
			continue
		}
		if len(got) < atOptions+4 {
			t.Errorf("%s: %x", name, got)
			continue
		}
		o := options(got[atOptions+4:])
		if !bytes.Equal(o[optKind], []byte{c.want}) || !bytes.Equal(got[atBOOTP+4:atBOOTP+8], []byte{1, 2, 3, 4}) || checksum(got[atIP:atUDP]) != 0 {
			t.Errorf("%s: %x", name, got)
		}
		if c.want == nak {
			continue
		}
		if !bytes.Equal(got[atBOOTP+16:atBOOTP+20], []byte{10, 0, 0, 5}) || !bytes.Equal(o[optMask], []byte{255, 255, 255, 0}) || !bytes.Equal(o[optRouter], []byte{10, 0, 0, 1}) ||
			!bytes.Equal(o[optDNS], []byte{9, 9, 9, 9}) || !bytes.Equal(o[optMTU], []byte{0x23, 0x28}) {
			t.Errorf("%s: told %v", name, o)
		}
	}
}

// FuzzAnswer checks that any frame gets either a well-formed reply or none.
func FuzzAnswer(f *testing.F) {
	f.Add(question(discover))
	f.Fuzz(func(t *testing.T, frame []byte) {
		if got := Answer(frame, &card); got != nil && (len(got) < atOptions+8 || got[len(got)-1] != optEnd || int(binary.BigEndian.Uint16(got[atIP+2:])) != len(got)-atIP) {
			t.Errorf("%x is answered %x", frame, got)
		}
	})
}

func TestAnswerNamesBootFile(t *testing.T) {
	boots := card
	boots.BootServer, boots.BootFile = netip.MustParseAddr("10.0.0.9"), "pxelinux.0"
	got := Answer(question(discover), &boots)[atBOOTP:]
	if server, file := got[20:24], got[108:119]; !bytes.Equal(server, []byte{10, 0, 0, 9}) || string(file) != "pxelinux.0\x00" {
		t.Errorf("server %v, file %q", server, file)
	}
}

func TestAnswerRoutesToAGatewayOutsideTheSubnet(t *testing.T) {
	rented := card
	rented.Gateway = netip.MustParseAddr("192.0.2.1")
	routes := func(c *Card) []byte { return options(Answer(question(discover), c)[atOptions+4:])[optRoutes] }
	if inside, outside := routes(&card), routes(&rented); inside != nil || !bytes.Equal(outside, []byte{32, 192, 0, 2, 1, 0, 0, 0, 0, 0, 192, 0, 2, 1}) {
		t.Errorf("routes with a gateway inside the subnet: %v; outside: %v", inside, outside)
	}
}
