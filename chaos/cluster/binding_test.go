package cluster

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"testing"

	"github.com/cairnstore/cairn/nbd"
)

// openPlainly opens the volume as a client that knows nothing of bindings, and returns the server's first reply.
func openPlainly(t *testing.T, c *Cluster) (reply uint32) {
	t.Helper()
	nc, err := net.Dial("unix", filepath.Join(c.Dir(), gateway, "nbd.sock"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = nc.Close() }) // it stays open until then
	_, err = nc.Write(nbd.AppendOption([]byte{0, 0, 0, 3}, nbd.OptGo, nbd.AppendInfoRequest(nil, volumeName)))
	b := make([]byte, nbd.GreetingSize+nbd.ReplyHeaderSize)
	if err == nil {
		_, err = io.ReadFull(nc, b)
	}
	if err == nil {
		reply, _, err = nbd.ParseReplyHeader(b[nbd.GreetingSize:], nbd.OptGo)
	}
	if err != nil {
		t.Fatal(err)
	}
	return reply
}

func TestIdleClientStaysBoundIfTheSystemDiskLosesItsRecord(t *testing.T) {
	t.Parallel()
	c, ctx := startCluster(t, "--hosts", "1", "--meta-nodes", "1"), t.Context()
	create := func() {
		if err := c.CreateVolume(ctx, volumeName, volumeBytes, 1); err != nil {
			t.Fatal(err)
		}
		attach(t, c, gateway)
	}
	if create(); openPlainly(t, c) != nbd.RepInfo {
		t.Fatal("the client is refused")
	}
	if err := errors.Join(c.Hold(gateway), c.Kill(gateway), os.WriteFile(filepath.Join(c.Dir(), gateway, "survivors.json"), []byte("{"), 0o600), c.Release(gateway)); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(ctx, testMaxWait)
	defer cancel()
	for _, command := range [][]string{{"volume", "attach", volumeName}, {"volume", "detach", volumeName}, {"volume", "rm", volumeName}} {
		err := c.Await(ctx, command[1], func(ctx context.Context) (bool, string, error) {
			_, err := c.Cairn(ctx, command...)
			return true, "", err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	if create(); openPlainly(t, c) != nbd.RepErrPolicy {
		t.Error("the client gets another volume of the same name")
	}
}
