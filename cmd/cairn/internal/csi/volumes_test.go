package csi

import (
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	gstatus "google.golang.org/grpc/status"
)

// A volume's size is a multiple of stepBytes within the requested range, or the request is refused.
func TestSizeOfCapacityRange(t *testing.T) {
	for _, c := range []struct {
		want, limit int64
		least       uint64
		size        uint64 // 0: out of range
	}{
		{0, 0, 0, defaultBytes}, {1, 0, 0, stepBytes}, {stepBytes + 1, 0, 0, 2 * stepBytes}, {0, 5 * stepBytes, 0, 5 * stepBytes},
		{stepBytes + 1, 2*stepBytes - 1, 0, 0}, {2, 1, 0, 0}, {-1, 0, 0, 0}, {0, stepBytes - 1, 0, 0},
		{stepBytes, 0, 3 * stepBytes, 3 * stepBytes}, {stepBytes, 2 * stepBytes, 3 * stepBytes, 0},
	} {
		n, err := sizeOf(&csi.CapacityRange{RequiredBytes: c.want, LimitBytes: c.limit}, c.least)
		if c.size == 0 && gstatus.Code(err) != codes.OutOfRange || c.size != 0 && (err != nil || n != c.size) {
			t.Errorf("%d to %d, at least %d: %d, %v, want %d", c.want, c.limit, c.least, n, err, c.size)
		}
	}
}

// Valid StorageClass parameters are parsed, and unknown or invalid ones are refused.
func TestParameters(t *testing.T) {
	op, err := parameters(map[string]string{"replicas": "2", "iops": "500", "domain": "rack", "csi.storage.k8s.io/pvc/name": "db"}, map[string]string{"iops": "900", "bandwidth": "10M"})
	if err != nil || op.Replicas != 2 || op.Domain != "rack" || *op.QoSChange.MaxIOPS != 900 || *op.QoSChange.MaxBandwidth != 10<<20 {
		t.Errorf("%v, %v", op, err)
	}
	for _, bad := range []map[string]string{{"replica": "2"}, {"replicas": "9"}, {"thick": "much"}, {"compression": "zstd"}, {"iops": "-1"}} {
		if _, err := parameters(bad, nil); gstatus.Code(err) != codes.InvalidArgument {
			t.Errorf("%v: %v", bad, err)
		}
	}
}
