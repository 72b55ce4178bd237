// Package survey reconstructs a volume's state from its stores after the metadata has been restored
// from a backup, or has gone back in time.
//
// [Reconcile] determines the volume's layers and their parents, the location of its chunks, and
// which replicas are in sync. The stores take precedence over the backup, which contributes only
// settings. If the evidence is ambiguous, Reconcile fails instead of guessing. The
// package contacts no store and commits nothing: `cairn volume trust` and the simulator do that.
package survey

import (
	"fmt"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Store describes one store of the cluster and its data for the volume.
type Store struct {
	ID          ids.StoreID
	Host        string
	Domain      string          // its failure domain, of the kind that the volume uses
	Incarnation uint64          // as currently registered
	Silent      bool            // it did not respond
	Removed     bool            // it was emptied and taken out of its host after the backup
	Has         *pb.StoreSurvey // with all chunks; nil if silent or the volume is unknown to it
}

// Input is everything that is known about a restored volume.
type Input struct {
	Volume      *pb.Volume  // from the backup
	Chunks      []*pb.Chunk // from the backup
	BackupEpoch ids.Epoch   // the volume's epoch at the time of the backup
	Stores      []*Store
	Header      *pb.Header  // newest encryption header on the stores, if any
	OriginGone  bool        // this clone's parent snapshot no longer exists
	Blocks      BlockLister // without it, a replica that was being copied may pass for complete

	Records         []*Record // of the stores that have one
	BackupRevision  uint64    // the volume's revision at the time of the backup
	KnownUnfinished bool      // it is already marked as the unfinished work of a task

	Parents map[uint32]uint32 // layer → parent, as given by the administrator
	Force   bool              // accept the loss of data that cannot be reached or placed
}

// BlockLister reads the index of a store, for chunks whose replicas differ.
type BlockLister interface {
	// Versions returns the version of each block in one layer of a chunk, up to the last one that was written.
	Versions(st *Store, chunk uint64, layer uint32) ([]uint64, error)
}

// Result holds the state to commit and the notes for the administrator.
type Result struct {
	Found *pb.FoundVolume
	Notes []string // one sentence for each difference from the backup
}

// survey is the state of one call to Reconcile.
type survey struct {
	Input
	Result
	layers map[uint32]*layer // the layers that still exist
}

// Reconcile compares a volume with its stores. status.NotFound means that the volume was
// removed after the backup.
func Reconcile(in Input) (*Result, error) {
	v := in.Volume
	s := &survey{Input: in}
	if err := s.checkRecords(); err != nil {
		return nil, err
	}
	record := in.Newer()
	if record != nil {
		s.startFrom(record)
	}
	s.Found = &pb.FoundVolume{Revision: v.Revision, LastLayer: s.Volume.LastLayer, SizeBytes: s.Volume.SizeBytes}
	if err := s.checkReached(); err != nil {
		return nil, err
	}
	s.findLayers()
	if err := s.findParents(); err != nil {
		return nil, err
	}
	chunks, err := s.findChunks()
	if err != nil {
		return nil, err
	}
	s.findInSync(chunks)
	if err := s.checkAllReplicasFound(chunks); err != nil {
		return nil, err
	}
	s.recordChunks(chunks)
	s.nameLayers()
	if record != nil {
		s.finishFrom(record, &in)
	}
	for _, st := range s.Stores {
		if st.Removed && memberOf(v, st) != nil {
			s.note("store %s of host %s was removed after the backup: when all volumes are trusted, run `cairn store drain %[1]s` and `cairn store rm %[1]s`", st.ID.Short(), st.Host)
		}
	}
	if s.OriginGone {
		s.Found.Flattened = true
		s.note("it was flattened after the backup, and no longer reads from its parent")
	}
	if by := s.Header.GetWrappedBy(); by != "" && by != v.WrappedBy {
		s.Found.WrappedBy = by
		s.note("it was encrypted or rekeyed after the backup: key %s wraps its keys", by)
	}
	return &s.Result, nil
}

func (s *survey) note(format string, args ...any) {
	s.Notes = append(s.Notes, fmt.Sprintf(format, args...))
}

// refuse returns the error that keeps the volume closed.
func (s *survey) refuse(format string, args ...any) error {
	return status.Errorf(status.Held, "volume %s stays closed: %s", s.Volume.Name, fmt.Sprintf(format, args...))
}

func (s *survey) member(st *Store) *pb.Member { return memberOf(s.Volume, st) }

func memberOf(v *pb.Volume, st *Store) *pb.Member {
	for _, m := range v.Members {
		if string(m.Store) == string(st.ID[:]) {
			return m
		}
	}
	return nil
}

// checkReached fails if stores that may have the newest data are unreachable: any member, or enough
// other stores to hold all replicas of a newer chunk.
func (s *survey) checkReached() error {
	v := s.Volume
	silent := s.silentStores()
	known := slices.ContainsFunc(s.Stores, func(st *Store) bool { return st.Has != nil })
	member := slices.ContainsFunc(s.Stores, func(st *Store) bool { return st.Silent && s.member(st) != nil })
	switch {
	case member && !known:
		return s.refuse("none of its replicas can be reached: there is no response from %s; start or upgrade these hosts", strings.Join(silent, ", "))
	case s.Force:
	case member || len(silent) >= int(v.Replicas):
		return s.refuseForSilentStores()
	case !known && (len(s.Chunks) > 0 || s.OriginGone):
		return status.Errorf(status.NotFound, "volume %s stays closed: no store has its data, so it was removed after the backup, or moved to a host that has not started yet; start all hosts, or remove it with `cairn volume rm %s`", v.Name, v.Name)
	}
	return nil
}

// checkAllReplicasFound fails if a chunk lacks a current replica while some store is unreachable. The
// replica may have moved there, and be the only one that received the last writes.
func (s *survey) checkAllReplicasFound(chunks []*chunk) error {
	if s.Force || len(s.silentStores()) == 0 {
		return nil
	}
	for _, c := range chunks {
		if len(c.replicas) > 0 && len(s.currentStores(c)) < int(s.Volume.Replicas) {
			return s.refuseForSilentStores()
		}
	}
	return nil
}

// silentStores describes the stores that did not respond.
func (s *survey) silentStores() (names []string) {
	for _, st := range s.Stores {
		if st.Silent {
			names = append(names, fmt.Sprintf("store %s on host %s", st.ID.Short(), st.Host))
		}
	}
	return names
}

func (s *survey) refuseForSilentStores() error {
	return s.refuse("its newest data may be on a store that does not respond (%s); start or upgrade that host, connect the store's disk, or use "+
		"--force to continue without that data", strings.Join(s.silentStores(), ", "))
}
