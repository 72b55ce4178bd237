package host

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/metanode"
	"github.com/cairnstore/cairn/meta/client"
	nbdclient "github.com/cairnstore/cairn/nbd/client"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
)

// startHosts starts n hosts and a metadata node in this process, which trust only each other's
// keys. The functions in more adjust each host configuration.
func startHosts(t testing.TB, n int, more ...func(*config.Host)) (admin *client.Client, hosts []*Host) {
	t.Helper()
	dir, log := t.TempDir(), slog.New(slog.DiscardHandler)
	const api, raft = "127.78.0.1:7100", "127.78.0.1:7101" // used by no other test
	mc := &config.MetaNode{ID: "meta-1", Dir: filepath.Join(dir, "meta-1"), Cluster: "c", API: api, Raft: raft, Peers: []config.Peer{{ID: "meta-1", API: api, Raft: raft}}, TimeoutMs: 200}
	rings, list := []*keyring.Ring{}, &pb.Trust{Number: 1, Mode: keyring.Require}
	know := func(name string, keys *keyring.Ring, err error) {
		if err != nil {
			t.Fatal(err)
		}
		rings, list.Keys = append(rings, keys), append(list.Keys, &pb.Identity{Name: name, Key: keys.Key()})
	}
	keys, err := mc.Keys()
	know("meta/meta-1", keys, err)
	var cfgs []*config.Host
	for i := range n {
		name, addr := fmt.Sprint("host-", i+1), fmt.Sprintf("127.78.0.%d", i+2)
		hc := &config.Host{Name: name, Dir: filepath.Join(dir, name), Cluster: "c", Meta: []string{api}, Data: addr + ":7200", Control: addr + ":7201", NBD: filepath.Join(dir, name+".sock"),
			Stores: []config.Store{{Path: filepath.Join(dir, name+".store"), Size: "1G", Thin: true}}}
		for _, f := range more {
			f(hc)
		}
		if err := hc.Check(); err != nil {
			t.Fatal(err)
		}
		keys, err := hc.Keys()
		know(keyring.HostName(name), keys, err)
		cfgs = append(cfgs, hc)
	}
	for _, r := range rings {
		if err := r.Update(list); err != nil {
			t.Fatal(err)
		}
	}
	end := func(f func() error) {
		t.Cleanup(func() {
			if err := f(); err != nil {
				t.Error(err)
			}
		})
	}
	node, err := metanode.Start(mc, log)
	if err != nil {
		t.Fatal(err)
	}
	end(node.Close)
	for _, hc := range cfgs {
		h, err := Start(t.Context(), hc, log)
		if err != nil {
			t.Fatal(err)
		}
		end(h.Close)
		hosts = append(hosts, h)
	}
	admin = client.New(client.Config{Addrs: []string{api}, Who: "test"})
	end(admin.Close)
	return admin, hosts
}

func eventually(t testing.TB, what string, ok func() bool) {
	t.Helper()
	for end := time.Now().Add(time.Minute); !ok(); time.Sleep(50 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatal("never: " + what)
		}
	}
}

// serve attaches a volume on a host, and returns an NBD client for it.
func serve(t testing.TB, admin *client.Client, volume, host string) *nbdclient.Client {
	t.Helper()
	rep, err := client.OnHost(t.Context(), admin, host, pb.HostControlClient.AttachVolume, &pb.AttachVolumeRequest{Volume: volume})
	if err != nil {
		t.Fatal(err)
	}
	dev, err := nbdclient.Dial(t.Context(), rep.Uri, nil)
	if err != nil {
		t.Fatal(err)
	}
	return dev
}

// Hosts rotate their keys while a guest writes. No write fails or waits for a refused connection,
// both replicas stay in sync, and the old keys are revoked.
func TestKeyRotationUnderLoad(t *testing.T) {
	admin, hosts := startHosts(t, 2)
	if _, err := admin.Do(t.Context(), &pb.Command{Op: &pb.Command_CreateVolume{CreateVolume: &pb.CreateVolume{Name: "v", SizeBytes: 64 << 20, Replicas: 2}}}); err != nil {
		t.Fatal(err)
	}
	dev := serve(t, admin, "v", "host-1")
	var stop atomic.Bool
	ended, written := make(chan error, 1), make(chan int, 1)
	go func() {
		block, got := make([]byte, 4096), make([]byte, 4096)
		for i := 0; ; i++ {
			copy(block, fmt.Sprintf("write %d", i))
			_, err := dev.WriteAt(block, int64(i%1024)*4096)
			if err == nil {
				_, err = dev.ReadAt(got, int64(i%1024)*4096)
			}
			if err == nil && !bytes.Equal(got, block) {
				err = fmt.Errorf("write %d reads as %.20q", i, got)
			}
			select {
			case written <- i:
			default:
			}
			if err != nil || stop.Load() {
				ended <- errors.Join(err, dev.Close())
				return
			}
		}
	}()
	olds := map[string][]byte{}
	for range 2 {
		for _, h := range hosts {
			olds[keyring.HostName(h.cfg.Name)] = h.keys.Key()
			if err := h.meta.ChangeKey(t.Context()); err != nil {
				t.Fatalf("%s: %v", h.cfg.Name, err)
			}
			for range 3 { // writes continue
				<-written
			}
		}
	}
	stop.Store(true)
	if err := <-ended; err != nil {
		t.Fatal(err)
	}
	eventually(t, "every host hears that the old keys do not count", func() bool {
		return !slices.ContainsFunc(hosts, func(h *Host) bool {
			return slices.ContainsFunc(h.keys.Trust().Keys, func(id *pb.Identity) bool { return bytes.Equal(id.Key, olds[id.Name]) && id.RemovedUnixNs == 0 })
		})
	})
	v, err := admin.Volume(t.Context(), "v")
	if err != nil || len(v.Members) != 2 || !v.Members[0].InSync || !v.Members[1].InSync {
		t.Fatalf("after all keys have changed: %v, %v", v, err)
	}
	if err := client.TellHost(context.Background(), admin, "host-1", pb.HostControlClient.DetachVolume, &pb.DetachVolumeRequest{Volume: "v"}); err != nil {
		t.Fatal(err)
	}
	dev = serve(t, admin, "v", "host-2") // over new connections
	if _, err := dev.ReadAt(make([]byte, 4<<20), 0); err != nil {
		t.Error(err)
	}
	if err := dev.Close(); err != nil {
		t.Error(err)
	}
}
