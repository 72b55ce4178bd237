package netlab

import (
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/netplane/topology"
)

func TestLongStorageSurvivesCuts(t *testing.T) {
	testenv.Long(t)
	testStorageSurvivesCuts(t, topology.BGP, topology.Static, topology.RIP, topology.OSPF)
}
