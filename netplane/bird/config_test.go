package bird

import (
	"bufio"
	"net/netip"
	"os/exec"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"os"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/netplane/topology"
)

func ip(s string) netip.Addr { return netip.MustParseAddr(s) }

// needBIRD returns the path of the BIRD binary, which need not be in PATH.
func needBIRD(t *testing.T) string {
	t.Helper()
	binary, err := find("")
	if err != nil {
		testenv.Missing(t, "bird")
	}
	return binary
}

// fabric returns a topology of two hosts and a spine.
func fabric(p topology.Protocol) topology.Topology {
	return topology.Topology{Protocol: p, Range: []netip.Prefix{netip.MustParsePrefix("10.255.0.0/16"), netip.MustParsePrefix("fd00:ca1f::/64")},
		Nodes: []topology.Node{
			{Name: "host-1", ASN: 4200000001, Addrs: []netip.Addr{ip("10.255.0.1"), ip("fd00:ca1f::1")}},
			{Name: "host-2", ASN: 4200000002, Addrs: []netip.Addr{ip("10.255.0.2")}},
			{Name: "spine-1", Spine: true, ASN: 4200001001, Addrs: []netip.Addr{ip("10.255.1.1"), ip("fd00:ca1f::1:1")}},
		},
		Cables: []topology.Cable{
			{Host: "host-1", HostLink: "s1", Spine: "spine-1", SpineLink: "h1", Key: "secret", Ends: []topology.End{
				{Host: ip("10.101.1.1"), Spine: ip("10.101.1.0")}, {Host: ip("fd00:1:1::2"), Spine: ip("fd00:1:1::1")}}},
			{Host: "host-2", HostLink: "s1", Spine: "spine-1", SpineLink: "h2", Ends: []topology.End{{Host: ip("10.101.2.1"), Spine: ip("10.101.2.0")}}},
		}}
}

// BIRD accepts the configuration of every node with every protocol, and each contains the filters
// against false announcements.
func TestConfigurationIsAcceptedByBIRD(t *testing.T) {
	binary := needBIRD(t)
	for _, p := range []topology.Protocol{topology.BGP, topology.OSPF, topology.RIP} {
		for _, off := range []bool{false, true} {
			top := fabric(p)
			top.BFD.Off = off
			top, err := top.Normal()
			if err != nil {
				t.Fatal(err)
			}
			for _, n := range top.Nodes {
				text, err := Configuration(top, n.Name)
				if err != nil {
					t.Fatal(err)
				}
				file := filepath.Join(t.TempDir(), "bird.conf")
				if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
					t.Fatal(err)
				}
				if out, err := exec.Command(binary, "-p", "-c", file).CombinedOutput(); err != nil {
					t.Errorf("%s of %s: %s\n%s", p, n.Name, out, text)
				}
				wants := []string{"krt_prefsrc = " + n.Addrs[0].String(), "ttl security on", "secret"}
				if n.Name == "host-2" {
					wants = wants[:2]
				}
				if n.Spine {
					wants = append(wants, "filter from_port0_4 { if net = 10.255.0.1/32 then accept; reject; }",
						"filter from_port1_6 { reject; }", "import filter from_port0_4", "import filter from_port1_4")
				} else {
					wants = append(wants, "filter announce4 { if source = RTS_STATIC then accept; reject; }", "import filter from_spine4",
						"net ~ [ 10.255.0.0/16{32,32} ] && net != "+n.Addrs[0].String()+"/32")
				}
				if !off {
					wants = append(wants, "protocol bfd", "bfd on")
				}
				for _, w := range wants {
					if !strings.Contains(text, w) {
						t.Errorf("%s of %s has no %q:\n%s", p, n.Name, w, text)
					}
				}
				if off && strings.Contains(text, "bfd") {
					t.Errorf("%s of %s has BFD", p, n.Name)
				}
				if strings.Contains(text, "import all") || strings.Contains(text, "export all") {
					t.Errorf("%s of %s passes everything", p, n.Name)
				}
			}
		}
	}
}

func TestReadReply(t *testing.T) {
	for in, want := range map[string]string{
		"0001 BIRD 2.0.12 ready.\n":   "BIRD 2.0.12 ready.\n",
		"1002-a\n b\n1003-c\n0000 \n": "a\nb\nc\n\n",
		"0013 Daemon is up\n":         "Daemon is up\n",
		"+0003 late news\n0000 x\n":   "0003 late news\nx\n",
		"":                            "!",
		"1002-a\n":                    "!",
		"12\n":                        "!",
		"8003 No protocols match\n":   "!",
		"9001 syntax error\n":         "!",
		strings.Repeat("1002-a\n", maxAnswer) + "0\n": "!",
	} {
		got, err := readReply(bufio.NewReader(strings.NewReader(in)))
		if want == "!" {
			if err == nil {
				t.Errorf("%.20q was taken: %.20q", in, got)
			}
			continue
		}
		if err != nil || got != want {
			t.Errorf("%.20q gave %q, %v", in, got, err)
		}
	}
}

func FuzzAnswers(f *testing.F) {
	f.Add("0001 ready\n")
	f.Add("Name Proto\nto_s_4 BGP --- up 12:00:00 Established\n")
	f.Fuzz(func(t *testing.T, s string) {
		if text, err := readReply(bufio.NewReader(strings.NewReader(s))); err == nil {
			s = text
		}
		for _, x := range parseSessions(s) {
			if x.Name == "" || x.Kind == "" {
				t.Errorf("a session without a name from %q", s)
			}
		}
	})
}

func TestParseSessionsAndNeighbours(t *testing.T) {
	got := parseSessions(`Name       Proto      Table      State  Since         Info
device1    Device     ---        up     12:00:00.000
to_spine_1_4 BGP        ---        up     12:00:01.000  Established
to_spine_2_4 BGP        ---        start  12:00:02.000  Active        Socket: Connection refused
bfd1       BFD        ---        up     12:00:00.000
`)
	want := []Session{{Name: "to_spine_1_4", Kind: "BGP", State: "up", Since: "12:00:01.000", Info: "Established"},
		{Name: "to_spine_2_4", Kind: "BGP", State: "start", Since: "12:00:02.000", Info: "Active Socket: Connection refused"}, {Name: "bfd1", Kind: "BFD", State: "up", Since: "12:00:00.000", Info: ""}}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("sessions %+v", got)
	}
	near := `to_host_2_4:
Router ID   	Pri	     State     	DTime	Interface  Router IP
10.255.1.2  	  1	Full/PtP  	 3.880	s2         10.102.2.0
10.255.1.1  	  1	Init/PtP  	 3.924	s1         10.101.2.0
`
	own := "\trouter 10.255.0.2\n\t\tdistance 0\n\t\trouter 10.255.1.2 metric 65535\n"
	if !unreached(near, own) || unreached(near, own+"\n\trouter 10.255.1.2\n\t\tdistance 65535\n") {
		t.Error("a link to a full neighbour is taken for a way to it, or a way is not seen")
	}
}
