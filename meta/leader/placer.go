// This file defines the interface between the leader and the placement algorithms.

package leader

import (
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
)

// Placer decides where chunks and VMs go. It is pure: all its inputs are in the request. The leader
// calls it, and the state machine validates the result.
type Placer interface {
	// PlaceChunks returns req.Replicas stores in distinct failure domains for each of req.Count
	// chunks. At least one store of each chunk is up.
	PlaceChunks(req ChunkRequest) ([][]ids.StoreID, error)
	// PlaceVM returns the best host for a VM and the reason for the choice. An Unavailable error
	// means that a better host may have capacity soon, so the VM should wait.
	PlaceVM(p *Picture, vm string) (host, reason string, err error)
	// PlaceLive is like PlaceVM, but considers only the hosts to which the VM can migrate live.
	PlaceLive(p *Picture, vm string) (host, reason string, err error)
	// Leave plans new hosts for at most max VMs that must leave theirs. VMs that fit nowhere stay,
	// and so do those that cannot migrate live, unless their host allows restarts.
	Leave(p *Picture, vms []*pb.VM, max int) []*pb.BindVM
	// Turn plans the queue's next steps.
	Turn(p *Picture) []*pb.BindVM
	// Answer explains decisions and plans moves. It changes nothing.
	Answer(p *Picture, q *pb.PlaceQuestion) (*pb.PlaceAnswer, error)
	// CheckPolicy refuses a policy that the placer does not support.
	CheckPolicy(p *pb.Placement) error
}

// ChunkRequest requests the placement of new chunks of one volume.
type ChunkRequest struct {
	Volume     ids.VolumeID // distinguishes volumes that allocate between two heartbeats
	Count      int
	Replicas   int
	ChunkBytes uint64
	PreferHost string // the writer's host, whose stores are preferred
	Slow       bool   // place the replicas on slow stores
	Stores     []StoreView
	Layouts    [][]ids.StoreID // choices that would add no layout to the volume
}

// StoreView is a store as placement sees it.
type StoreView struct {
	ID            ids.StoreID
	Host          string
	Domain        string // value of the volume's failure-domain label
	Up            bool   // its host sent a recent heartbeat and the store is healthy
	Member        bool   // of the volume
	InSync        bool   // as a member; false for a non-member
	CapacityBytes uint64
	UsedBytes     uint64 // as of the last heartbeat
	Slow          bool   // its class
	Drained       bool   // its host is drained or it is retired; use only as a last resort
	SlowIO        bool   // its disk often takes seconds; likewise
	Space         StoreSpace
}

// Picture is the cluster as placement sees it. The Picture and everything that it returns are
// read-only, and valid for one call.
type Picture struct {
	NowMs  int64
	Hosts  []HostView // sorted by name
	VMs    []*pb.VM   // sorted by name
	Policy *pb.Placement
	// Clients has a stand-in VM for each volume that an external client is using, on the host of its
	// gateway. Data follows them as it follows VMs; they need no resources and never move.
	Clients []*pb.VM
	// Chunks returns the chunks of a VM's volumes.
	Chunks func(vm *pb.VM) []ChunkView
	// Keys returns the encryption keys that a VM's host needs to open its disks, or nil if none is
	// encrypted.
	Keys func(vm *pb.VM) []string
	// Running returns what a VM's host reports of its QEMU process, or nil. FailedMoves returns its
	// failed automatic migrations. Both may be nil.
	Running     func(vm *pb.VM) *pb.RunningVM
	FailedMoves func(vm *pb.VM) FailedMoves
	// Overhead and PauseObstacle are the functions of package state. Both may be nil.
	Overhead      func(vm *pb.VM) uint64
	PauseObstacle func(vm *pb.VM, to string) string
	// WaitedMs is how long the caller of PlaceVM has already waited for a better host.
	WaitedMs int64
	// KVM is true if any host of the cluster has KVM, even one that is not in Hosts.
	KVM bool
	// Stays reports whether rebalancing must leave a VM on its host. It may be nil.
	Stays func(vm *pb.VM) bool
	// Hot reports whether any heat is known for a VM's volumes. If Hot is nil, every VM counts as
	// hot.
	Hot func(vm *pb.VM) bool
	// Stores lists all stores in service, with their usage after the pending moves. Their Domain is
	// not set.
	Stores []StoreView
	// Sample returns a batch of volumes, a different one in each Picture. It may be nil.
	Sample func() []VolumeView
	// Stored returns some movable chunks of each store, with their stored sizes. If it is nil, stores
	// are evened out with the chunks of Sample.
	Stored func() []VolumeView
}

// VolumeView is a volume as placement sees it when it balances stores.
type VolumeView struct {
	ID     uint64
	Name   string
	Home   string // the host that has it attached; if "", its chunks have no heat
	Domain string // label whose values differ between replicas
	Chunks []ChunkView
	Behind []ids.StoreID // out-of-sync members, which cannot receive a replica
}

// HostView is a host as placement sees it.
type HostView struct {
	*pb.Host
	Up        bool
	FreeBytes uint64 // total of its stores

	ShuttingDown bool // Host then shows it in maintenance
}

// ChunkView is a chunk as placement sees it.
type ChunkView struct {
	Volume      uint64
	Name        string // of the volume
	Index       uint32
	Domain      string        // label whose values differ between replicas
	Hosts       []string      // with an in-sync replica
	Stores      []ids.StoreID // in the order of Hosts
	Offline     []Replica     // the replicas that are out of sync
	Moving      bool          // a replica is being built, or has been requested
	Shared      bool          // it belongs to an origin of the VM's volume; Hosts may end with one that has it in its image cache
	Settled     bool          // all its replicas are in sync and none is being built
	Bytes       uint64
	Read, Write float64 // decayed bytes
	IdleMs      int64   // time since its last use, or -1 if unknown; set in samples only
}

// Replica is a chunk's replica.
type Replica struct {
	Store ids.StoreID
	Host  string
}
