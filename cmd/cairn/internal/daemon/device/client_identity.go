package device

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/internal/linux"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// A client id is USER@HOSTNAME#MACHINE-BOOT. BOOT is random, so a rebooted machine is a new
// client, and taking a volume back fences the old one like any other detach. MACHINE only
// decides whether that needs --force. Cloned machines may share it, so the gateway must also
// confirm that the old client is gone. With authentication, /OWNER follows (access.OwnedClient).

// machineFiles identify a machine. The second differs between clones of a VM.
var machineFiles = []string{"/etc/machine-id", "/sys/class/dmi/id/product_uuid"}

// newClientID returns an id for a service that starts in dir for the first time since boot.
func newClientID(who, dir string) (string, error) {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return "", err
	}
	machine := []byte("cairn device\x00" + dir)
	for _, name := range machineFiles {
		if b, err := os.ReadFile(name); err == nil { // either may be absent, or for root only
			machine = append(machine, b...)
		}
	}
	return clientID(who, machine), nil
}

// newNodeClientID is newClientID for a Kubernetes node. Only its name identifies it: that is unique
// even among cloned machines, and stays when the machine is replaced or a container's view of it
// changes.
func newNodeClientID(node string) string {
	return clientID(NodeUser(node), []byte("cairn node\x00"+node))
}

// NodeUser returns the name under which the service of a Kubernetes node appears in the cluster's
// lists.
func NodeUser(node string) string { return "kubernetes@" + node }

func clientID(who string, machine []byte) string {
	sum := sha256.Sum256(machine)
	var boot [4]byte
	_, _ = rand.Read(boot[:]) // never fails
	return fmt.Sprintf("%s#%x-%x", who, sum[:4], boot)
}

// sameMachine reports whether two client ids may belong to the same service of one machine.
// The ids of older programs have no MACHINE; then the user and the host name decide.
func sameMachine(a, b string) bool {
	parse := func(id string) (who, machine string) {
		who, rest, _ := strings.Cut(id, "#")
		if machine, _, ok := strings.Cut(rest, "-"); ok {
			return who, machine
		}
		return who, ""
	}
	whoA, machineA := parse(a)
	whoB, machineB := parse(b)
	return whoA == whoB && (machineA == machineB || machineA == "" || machineB == "")
}

const (
	goneAfter = 3 * time.Second // without a connection; a live client reconnects sooner
	goneWait  = 4 * time.Second // for a dead client's connection to fail its TCP keepalive
	goneEvery = 200 * time.Millisecond
)

// awaitGone returns when the client that holds v has had no connection to its gateway for
// goneAfter, or that gateway is lost. A live client, even an idle one, keeps a connection.
func (g *gateways) awaitGone(ctx context.Context, v *pb.Volume) error {
	start := time.Now()
	for seen := start; ; {
		st, err := metaclient.OnHost(ctx, g.meta, v.HolderHost, pb.HostControlClient.VolumeStats, &pb.VolumeRef{Volume: v.Name})
		if st == nil {
			if k := status.Of(err); k != status.Unavailable && k != status.Timeout {
				return err
			}
			if lost, err := volumeops.Volumes(g.admin).HostLost(ctx, v.HolderHost, v.Name, false); lost || err != nil {
				return err // if the client has moved meanwhile, the detach fails on its epoch
			}
			seen = time.Now()
		}
		if st.GetConnections() > 0 {
			if seen = time.Now(); seen.Sub(start) >= goneWait {
				if g.node != "" {
					return status.Errorf(status.Held, "volume %s is attached by %s, which is still connected: stop the pod that uses it there, or run `cairn volume detach %s --force`", v.Name, v.Client, v.Name)
				}
				return status.Errorf(status.Held, "volume %s is attached by %s, which has this machine's identity and is still connected: if this machine is a clone, give it its own host name or /etc/machine-id; --force takes the volume away", v.Name, v.Client)
			}
		}
		if time.Since(seen) >= goneAfter {
			return nil
		}
		if err := linux.Sleep(ctx, goneEvery); err != nil {
			return err
		}
	}
}
