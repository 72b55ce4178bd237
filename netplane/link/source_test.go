package link

import (
	"net/netip"
	"strings"
	"testing"
)

func TestSharedSubnet(t *testing.T) {
	all := []netip.Prefix{netip.MustParsePrefix("10.0.0.3/24"), netip.MustParsePrefix("10.0.0.13/24"), netip.MustParsePrefix("10.1.0.3/24")}
	for own, want := range map[string]bool{"10.0.0.13": true, "10.1.0.3": false, "10.0.0.14": false} {
		if got := sharedSubnet(netip.MustParseAddr(own), all); (got != nil) != want {
			t.Errorf("%s: %v", own, got)
		}
	}
}

func TestDialConnectsFromTheOwnAddressOfTheSubnet(t *testing.T) {
	l, err := Listen(Config{Addr: "127.0.0.1:0"})
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	defer ownSource.Store(nil)
	for own, want := range map[string]string{"127.0.0.13/24": "127.0.0.13:", "127.0.1.13/24": "127.0.0.1:"} {
		p := netip.MustParsePrefix(own)
		ownSource.Store(&p)
		c, err := Dialer{}.Dial(t.Context(), l.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		if from := c.LocalAddr().String(); c.Close() != nil || !strings.HasPrefix(from, want) {
			t.Errorf("with %s, the connection is from %s", own, from)
		}
	}
}
