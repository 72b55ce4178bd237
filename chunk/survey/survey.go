// Package survey works out what a volume is like after the metadata was restored from a
// backup, from what its stores have.
//
// Duty: its layers and their parents, where its chunks are, and which replicas are in sync.
// The stores win over the backup, which only contributes names and settings. What the
// evidence does not decide is refused, not guessed. Layer: F2. It reaches no store and commits
// nothing: `cairn volume trust` and the simulator do.
package survey

import (
	"fmt"
	"strings"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Store is one store of the cluster, and what it has of the volume.
type Store struct {
	ID          ids.StoreID
	Host        string
	Domain      string          // its failure domain, of the kind that the volume asks for
	Incarnation uint64          // as it is registered now
	Silent      bool            // it could not be asked
	Has         *pb.StoreSurvey // with all chunks; nil: it is silent, or does not know the volume
}

// Input is all that is known of a restored volume.
type Input struct {
	Volume      *pb.Volume  // as the backup has it
	Chunks      []*pb.Chunk // likewise
	BackupEpoch ids.Epoch   // its epoch when the backup was made
	Stores      []*Store
	Header      *pb.Header // the newest encryption header on the stores; nil: there is none
	OriginGone  bool       // the snapshot that this clone reads from no longer exists

	Parents map[uint32]uint32 // of layers, as the administrator has given them
	Force   bool              // accept the loss of what cannot be reached or placed
}

// Result is what to commit, and what to tell the administrator.
type Result struct {
	Found *pb.FoundVolume
	Notes []string // one sentence for each difference from the backup
}

// survey is the work on one volume.
type survey struct {
	Input
	Result
	layers map[uint32]*layer // those that exist
}

// Reconcile compares a volume with its stores. status.NotFound means that the volume was
// removed after the backup.
func Reconcile(in Input) (*Result, error) {
	v := in.Volume
	s := &survey{Input: in, Result: Result{Found: &pb.FoundVolume{Revision: v.Revision, LastLayer: v.LastLayer, SizeBytes: v.SizeBytes}}}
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
	s.nameLayers()
	if in.OriginGone {
		s.Found.Flattened = true
		s.note("it was flattened after the backup, and no longer reads from its origin")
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

// closed is a refusal.
func (s *survey) closed(format string, args ...any) error {
	return status.Errorf(status.Held, "volume %s stays closed: %s", s.Volume.Name, fmt.Sprintf(format, args...))
}

func (s *survey) member(st *Store) *pb.Member {
	for _, m := range s.Volume.Members {
		if string(m.Store) == string(st.ID[:]) {
			return m
		}
	}
	return nil
}

// checkReached refuses to go on without the stores that may have the newest data: the
// members, and any stores that are enough to hold all replicas of a newer chunk.
func (s *survey) checkReached() error {
	v := s.Volume
	var silent []string
	var known, member bool
	for _, st := range s.Stores {
		if known = known || st.Has != nil; st.Silent {
			silent, member = append(silent, fmt.Sprintf("store %s on host %s", st.ID.Short(), st.Host)), member || s.member(st) != nil
		}
	}
	names := strings.Join(silent, ", ")
	switch {
	case member && !known:
		return s.closed("none of its replicas can be reached: there is no answer from %s; start these hosts", names)
	case s.Force:
	case member || len(silent) >= int(v.Replicas):
		return s.closed("its newest data may be on a store that does not answer (%s); start that host or upgrade it, or use --force to go on without that data", names)
	case !known && (len(s.Chunks) > 0 || s.OriginGone):
		return status.Errorf(status.NotFound, "volume %s stays closed: no store has its data, so it was removed after the backup, or moved to a host that has not started yet; start all hosts, or remove it with `cairn volume rm %s`", v.Name, v.Name)
	}
	return nil
}
