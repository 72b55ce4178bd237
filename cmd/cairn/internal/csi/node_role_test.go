package csi

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/cairnstore/cairn/chaos/cluster"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/userops"
)

// A node whose device service has the role attach can register. Staging needs the kernel's NBD
// client, and chaos/rig/guest tests it with the same role.
func TestNodeRegistersWithAttachRole(t *testing.T) {
	c, err := cluster.Start(t.Context(), cluster.Config{Bin: testenv.Binary(t), Hosts: 1})
	if err != nil {
		t.Fatal(err)
	}
	dir, err := os.MkdirTemp("", "csi")
	t.Cleanup(func() {
		if err := errors.Join(c.Close(), os.RemoveAll(dir)); err != nil {
			t.Error(err)
		}
	})
	token, terr := c.Cairn(t.Context(), "user", "add", "worker", "--role", "attach")
	if err := errors.Join(err, terr); err != nil {
		t.Fatal(err)
	}
	t.Setenv("HOME", dir)
	t.Setenv("XDG_CONFIG_HOME", dir)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	l, err := userops.NewLogin(ctx, strings.TrimSpace(token), "")
	if err != nil {
		t.Fatal(err)
	}
	socket := filepath.Join(dir, "csi.sock")
	serve(t, dir, filepath.Join(dir, "control.sock"), "device", "serve", "--service", dir, "--meta", l.Meta[0])
	serve(t, dir, socket, "csi", "--node", "here", "--service", dir, "--endpoint", "unix://"+socket)
	conn, err := grpc.NewClient("unix://"+socket, grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithNoProxy())
	if err != nil {
		t.Fatal(err)
	}
	info, err := csi.NewNodeClient(conn).NodeGetInfo(ctx, &csi.NodeGetInfoRequest{})
	if err = errors.Join(err, conn.Close()); err != nil || info.NodeId != "here"+nodeIDSuffix(l.Cluster) {
		t.Errorf("the node is %v: %v", info, err)
	}
}
