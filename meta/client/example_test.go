package client_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"log/slog"
	"net"
	"os"
	"time"

	"github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/meta/server"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/placement/driver"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Create a volume and read it back.
func Example() {
	addr, stop := startMetadata() // in a real cluster, the API address of any metadata node
	defer stop()

	c := client.New(client.Config{Addrs: []string{addr}, Who: "alice"})
	defer func() { check(c.Close()) }()
	ctx := context.Background()

	_, err := c.Do(ctx, &pb.Command{Op: &pb.Command_CreateVolume{
		CreateVolume: &pb.CreateVolume{Name: "db", SizeBytes: 10 << 30, Replicas: 1},
	}})
	check(err)

	v, err := c.Volume(ctx, "db")
	check(err)
	fmt.Printf("%s: %d GiB, replicas: %d\n", v.Name, v.SizeBytes>>30, v.Replicas)
	// Output: db: 10 GiB, replicas: 1
}

// Errors carry a kind from package status. Test the kind, not the text.
func ExampleClient_Do() {
	addr, stop := startMetadata()
	defer stop()

	c := client.New(client.Config{Addrs: []string{addr}})
	defer func() { check(c.Close()) }()

	create := &pb.Command{Op: &pb.Command_CreateVolume{
		CreateVolume: &pb.CreateVolume{Name: "db", SizeBytes: 1 << 30, Replicas: 1},
	}}
	for range 2 {
		switch _, err := c.Do(context.Background(), create); {
		case err == nil:
			fmt.Println("created")
		case errors.Is(err, status.Exists):
			fmt.Println("the name is taken")
		case errors.Is(err, status.Unknown):
			fmt.Println("the volume may have been created; query it to find out")
		default:
			log.Fatal(err)
		}
	}
	// Output:
	// created
	// the name is taken
}

// List the hosts and their stores.
func ExampleClient_Hosts() {
	addr, stop := startMetadata()
	defer stop()

	c := client.New(client.Config{Addrs: []string{addr}})
	defer func() { check(c.Close()) }()

	hosts, err := c.Hosts(context.Background())
	check(err)
	for _, h := range hosts {
		for _, s := range h.Stores {
			fmt.Printf("%s has a store of %d GiB\n", h.Host.Name, s.Store.CapacityBytes>>30)
		}
	}
	// Output: host-1 has a store of 100 GiB
}

// startMetadata runs a metadata cluster of one node in this process, and registers a host with one
// store. It returns the node's API address.
func startMetadata() (addr string, stop func()) {
	dir, err := os.MkdirTemp("", "cairn-example-")
	check(err)
	raft, err := net.Listen("tcp", "127.0.0.1:0")
	check(err)
	api, err := net.Listen("tcp", "127.0.0.1:0")
	check(err)
	addr = api.Addr().String()
	node, err := server.New(server.Config{
		ID: "meta-1", Dir: dir, RaftListener: raft, APIListener: api,
		Peers:  []server.Peer{{ID: "meta-1", RaftAddr: raft.Addr().String(), APIAddr: addr}},
		Placer: driver.New(), Timeout: 50 * time.Millisecond, Log: slog.New(slog.DiscardHandler),
	})
	check(err)

	c := client.New(client.Config{Addrs: []string{addr}})
	store := &pb.Store{Id: make([]byte, 16), Incarnation: 1, Host: "host-1", CapacityBytes: 100 << 30}
	for _, cmd := range []*pb.Command{
		{Op: &pb.Command_RegisterHost{RegisterHost: &pb.RegisterHost{Host: &pb.Host{Name: "host-1", Features: state.Features()}}}},
		{Op: &pb.Command_RegisterStore{RegisterStore: &pb.RegisterStore{Store: store}}},
	} {
		_, err := c.Do(context.Background(), cmd)
		check(err)
	}
	check(c.Close())
	return addr, func() { check(errors.Join(node.Close(), os.RemoveAll(dir))) }
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
