package machine

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// TestRelayAnswersARP starts a relay with and without a sandbox.
func TestRelayAnswersARP(t *testing.T) {
	program, err := exec.LookPath(QEMU)
	if err != nil {
		testenv.Missing(t, "%s", QEMU)
	}
	if err := TryCage(program, 0); err != nil {
		testenv.Missing(t, "user namespaces (%v)", err)
	}
	cages := []*Cage{nil, {}}
	if os.Getuid() == 0 {
		cages = append(cages, &Cage{UID: 2100000042})
	}
	for _, cage := range cages {
		guest, far, err := Socket()
		if err != nil {
			t.Fatal(err)
		}
		r, err := StartRelay(RelayConfig{Program: program, Card: &pb.NIC{Name: "nic0", Mac: "02:00:00:00:00:01"}, Socket: far, Cage: cage})
		if err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		if err := r.Ready(ctx, guest); err != nil {
			t.Errorf("in cage %+v: %v", cage, err)
		}
		cancel()
		if err := errors.Join(r.Close(), guest.Close()); err != nil {
			t.Error(err)
		}
	}
}

// Forwarding a port that is in use gives a clear error, and a free port becomes reachable.
func TestRelayForwardsPorts(t *testing.T) {
	program, err := exec.LookPath(QEMU)
	if err != nil {
		testenv.Missing(t, "%s", QEMU)
	}
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	port := taken.Addr().(*net.TCPAddr).Port
	try := func() error {
		guest, far, err := Socket()
		if err != nil {
			return err
		}
		r, err := StartRelay(RelayConfig{Program: program, Card: &pb.NIC{Name: "nic0", Mac: "02:00:00:00:00:01", Forwards: []string{fmt.Sprintf("%d:22", port)}}, Socket: far})
		if err != nil {
			return err
		}
		err = r.Ready(t.Context(), guest)
		if err == nil {
			var c net.Conn
			if c, err = net.Dial("tcp", taken.Addr().String()); err == nil {
				err = c.Close()
			}
		}
		return errors.Join(err, r.Close(), guest.Close())
	}
	if err := try(); !errors.Is(err, status.Held) {
		t.Errorf("a port in use: %v", err)
	}
	if err := taken.Close(); err != nil && !errors.Is(err, io.EOF) {
		t.Fatal(err)
	}
	if err := try(); err != nil {
		t.Error(err)
	}
}
