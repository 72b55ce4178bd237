package host

import (
	"testing"
	"testing/fstest"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/proto/pb"
)

func TestLoadOfTheMachine(t *testing.T) {
	root := fstest.MapFS{
		"proc/stat":                 {Data: []byte("cpu  1 2 4 1000 2000 8 16 0 1 0\ncpu0 1\ncpu2 1\nctxt 7\n")},
		"proc/meminfo":              {Data: []byte("MemTotal:  100 kB\nMemFree: 10 kB\nMemAvailable: 60 kB\n")},
		"proc/net/dev":              {Data: []byte("Inter-| Receive\n  eth0:5 0 0 0 0 0 0 0 7 0\n   br0: 5 0 0 0 0 0 0 0 7 0\n")},
		"sys/class/net/eth0/device": {},
	}
	for want, root := range map[*pb.LoadCounters]fstest.MapFS{
		{CpuUs: 310_000, Cpus: 2, MemoryBytes: 100 << 10, MemoryUsedBytes: 40 << 10, Interfaces: []*pb.InterfaceCounters{{Name: "eth0", ReceivedBytes: 5, SentBytes: 7}}}: root,
		{}: {"proc/meminfo": {Data: []byte("MemTotal: 100 kB\n")}},
	} {
		got := machineLoad(root)
		if got.Pid, got.UptimeUs = 0, 0; !proto.Equal(got, want) {
			t.Errorf("%v, want %v", got, want)
		}
	}
}

func TestLoadOfAVMOmitsNAT(t *testing.T) {
	if got := tapCounters([]*pb.NICState{{}, {Tap: "t", RxBytes: 1, TxBytes: 2}}); len(got) != 1 || got[0].ReceivedBytes != 1 || got[0].SentBytes != 2 {
		t.Error(got)
	}
}
