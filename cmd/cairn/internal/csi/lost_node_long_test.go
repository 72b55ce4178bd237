package csi

import (
	"bytes"
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/cairnstore/cairn/chaos/cluster"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/nbd/client"
)

// A node fails together with the host that serves its volumes. Kubernetes moves one volume to
// another node. The node then reboots while the host stays down, and attaches the other volume
// again.
func TestLongNodeIsLostWithItsHost(t *testing.T) {
	testenv.Long(t)
	ctx := t.Context()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	c, err := cluster.Start(ctx, cluster.Config{Bin: testenv.Binary(t)})
	must(err)
	t.Cleanup(func() { must(c.Close()) })
	dir, err := os.MkdirTemp("", "csi")
	must(err)
	t.Cleanup(func() { must(os.RemoveAll(dir)) })
	socket, lost := filepath.Join(dir, "csi.sock"), filepath.Join(dir, "lost")
	serve(t, dir, filepath.Join(dir, "control.sock"), "device", "serve", "--service", dir, "--dir", c.Dir())
	serve(t, dir, socket, "csi", "--controller", "--node", "here", "--service", dir, "--endpoint", "unix://"+socket, "--dir", c.Dir())
	conn, err := grpc.NewClient("unix://"+socket, grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithNoProxy())
	must(err)
	t.Cleanup(func() { must(conn.Close()) })
	k, controller := &kubernetes{c, conn}, csi.NewControllerClient(conn)

	service := exec.CommandContext(ctx, testenv.Binary(t), "device", "serve", "--service", lost, "--dir", c.Dir())
	must(service.Start())
	must(c.Await(ctx, "the node's service", func(context.Context) (bool, string, error) {
		return testenv.Listens(filepath.Join(lost, "control.sock")), "no socket", nil
	}))
	open := func(id, service string) *client.Client {
		t.Helper()
		dev, err := client.Dial(ctx, string(k.cairn(t, "device", "attach", "id:"+id, "--socket", "--service", service)), nil)
		must(err)
		return dev
	}
	// With three hosts, volumes whose ids differ by three get the same gateway.
	var ids []string
	for name := range strings.FieldsSeq("moves b c stays") {
		ids = append(ids, k.claim(t, name, nil, nil))
	}
	moves, stays, data := ids[0], ids[3], bytes.Repeat([]byte{7}, 4096)
	node, err := csi.NewNodeClient(conn).NodeGetInfo(ctx, &csi.NodeGetInfoRequest{})
	must(err)
	_, err = controller.ControllerPublishVolume(ctx, &csi.ControllerPublishVolumeRequest{VolumeId: moves, NodeId: node.NodeId,
		VolumeCapability: &csi.VolumeCapability{AccessType: &csi.VolumeCapability_Block{Block: &csi.VolumeCapability_BlockVolume{}},
			AccessMode: &csi.VolumeCapability_AccessMode{Mode: csi.VolumeCapability_AccessMode_SINGLE_NODE_WRITER}}})
	must(err)
	var hosts []string
	for _, id := range []string{moves, stays} {
		dev := open(id, lost)
		_, err = dev.WriteAt(data, 0)
		must(errors.Join(err, dev.Close()))
		v, err := c.ShowVolume(ctx, "id:"+id)
		must(err)
		hosts = append(hosts, v.Holder)
	}
	if hosts[0] != hosts[1] {
		t.Fatalf("the volumes are on two hosts: %v", hosts)
	}
	must(service.Process.Kill())
	_ = service.Wait() // it was killed
	must(errors.Join(c.Hold(hosts[0]), c.Kill(hosts[0]), os.RemoveAll(lost)))

	_, err = controller.ControllerUnpublishVolume(ctx, &csi.ControllerUnpublishVolumeRequest{VolumeId: moves, NodeId: node.NodeId})
	must(err)
	must(os.Mkdir(lost, 0o700))
	serve(t, lost, filepath.Join(lost, "control.sock"), "device", "serve", "--service", lost, "--dir", c.Dir())
	for id, service := range map[string]string{moves: dir, stays: lost} {
		dev, got := open(id, service), make([]byte, len(data))
		_, err = dev.ReadAt(got, 0)
		must(errors.Join(err, dev.Close()))
		if !bytes.Equal(got, data) {
			t.Errorf("volume %s has lost a write", id)
		}
	}
}
