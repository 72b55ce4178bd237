package advice_test

import (
	"net"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/proto/wire"
)

// Idle connections stand in for those of thousands of volumes, and closing them for a detach.
func TestLongHostNearsItsLimitOfConnections(t *testing.T) {
	long(t)
	c := start(t, 1, 1)
	uri := createVolume(c, "v", 1)
	var addr, cluster string
	edit(c, "host-1", func(cfg machines.Config) { addr, cluster = cfg["data"].(string), cfg["cluster"].(string) })
	hello := &wire.Request{Kind: wire.Hello, Version: wire.Version, Data: []byte(cluster)}
	var conns []net.Conn
	for range 3300 {
		nc, err := net.Dial("tcp", addr)
		c.Must(err)
		conns = append(conns, nc)
		_, err = nc.Write(append(wire.AppendRequest(nil, hello), hello.Data...))
		c.Must(err)
	}
	c.AwaitFinding("host-connections", "detach volumes")
	for _, nc := range conns {
		c.Must(nc.Close())
	}
	c.AwaitRecovery()
	wantService(c, uri)
}
