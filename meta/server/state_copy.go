// This file replaces a diverged state with the majority's. Rebuilding it locally is not enough: a
// snapshot may contain the difference, and replaying the log may cause it again.
//
//  1. The node stops serving as a leader and taking snapshots, and records that its state is in doubt.
//  2. If it leads, it has a node of the majority elected.
//  3. It commits an event. The leader's state is then newer than every snapshot of this node.
//  4. It saves its own state, in case the majority is wrong, and stores a backup from the leader as its
//     newest snapshot.
//  5. It stops. The next start rebuilds the state from that snapshot (self_repair.go).
//
// Raft runs until step 5, and its log and vote are never changed, so the node keeps its place in the
// quorum. After a crash before the end of step 4, the node rebuilds its state from its own files, and
// starts over if that state differs too.

package server

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// copyStallTimeout ends an attempt that makes no progress.
const copyStallTimeout = time.Minute

var errDiverged = status.New(status.Unavailable, "this metadata node's state has diverged and is being replaced: retry")

// stateCopy is what the attempts of one repair share.
type stateCopy struct {
	evidence *divergence
	reported bool // the event is committed
}

// leadsDiverged reports whether raft could send this node's wrong state to another node, which could
// give that state the majority. A diverged follower must still load the snapshots that it receives.
func (s *Server) leadsDiverged() bool { return s.leads() && s.fsm.diverged.Load() }

// replaceState stops the node once it has the majority's state. Otherwise the node reports why not.
func (s *Server) replaceState(c *stateCopy) {
	d := c.evidence
	why := status.Errorf(status.Conflict, "at command %d this metadata node has the state hash %016x and the majority has %016x", d.index, d.hash, d.want)
	if !s.fsm.diverged.Swap(true) {
		s.log.Error("this metadata node's state has diverged: copying the majority's", "err", why)
	}
	if err := s.copyState(c); err == nil {
		s.inDoubt(doubtState, why)
	} else if s.ctx.Err() == nil {
		detail := "cannot copy the majority's state: " + err.Error()
		s.waitsFor.Store(&detail)
		s.log.Warn("cannot copy the majority's metadata state: retrying", "err", err)
	}
}

func (s *Server) copyState(c *stateCopy) error {
	ctx, cancel := context.WithCancel(s.ctx)
	defer cancel()
	stall := time.AfterFunc(copyStallTimeout, cancel)
	defer stall.Stop()

	recorded := s.recordDoubt(doubtState) // a full disk must not keep this node from handing over
	leader, err := s.leaderAmong(ctx, c.evidence.majority)
	if err := errors.Join(recorded, err); err != nil {
		return err
	}
	if !c.reported {
		if err := s.reportDivergence(ctx, leader.Addr, c.evidence); err != nil {
			return err
		}
		c.reported = true
		stall.Stop()
		if err := s.saveOwnState(); err != nil { // a damaged state must still be replaced
			s.log.Warn("cannot save the diverged metadata state", "err", err)
		}
		stall.Reset(copyStallTimeout)
	}
	// Not through meta/client, which would follow a redirect to a leader outside the majority.
	conn, err := s.dial(leader.Addr)
	if err != nil {
		return err
	}
	stream, err := pb.NewMetaClient(conn).Backup(ctx, &pb.BackupRequest{})
	if err != nil {
		return err
	}
	return s.storeAsSnapshot(ctx, bufio.NewReader(&backupReader{stream: stream, stall: stall}))
}

// divergedFile is a backup of the state that the node last gave up.
const divergedFile = "diverged.meta"

func (s *Server) saveOwnState() error {
	if err := s.room(freeReserve); err != nil {
		return err
	}
	sn, err := s.fsm.snapshot()
	if err != nil {
		return err
	}
	defer sn.Release()
	return s.saveBeforeRepair(divergedFile, func(out io.Writer) error { return s.writeBackup(out, sn, s.raft.Load().CurrentTerm()) })
}

// saveBeforeRepair writes a backup into the node's directory.
func (s *Server) saveBeforeRepair(file string, write func(io.Writer) error) error {
	name := s.dir.file(file)
	f, err := os.OpenFile(name+".new", os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	written := write(f)
	size, err := f.Seek(0, io.SeekCurrent)
	// The repair needs about this file's size twice: as a snapshot, and as a state. It matters more than a
	// diverged state, but not more than a salvaged one, which may be the last copy.
	if file != salvagedFile {
		err = errors.Join(err, s.room(freeReserve+2*uint64(size)))
	}
	if err := errors.Join(written, err, f.Sync(), f.Close()); err != nil {
		return errors.Join(err, os.Remove(f.Name()))
	}
	return linux.Rename(f.Name(), name)
}

// leaderAmong returns the leader if it has one of the ids. If this node leads, it hands over first.
func (s *Server) leaderAmong(ctx context.Context, ids []string) (*pb.NodeReply, error) {
	var successor *pb.NodeReply
	for _, n := range s.nodes(ctx) {
		switch {
		case !slices.Contains(ids, n.Id):
		case n.Leader:
			return n, nil
		case n.Role == "voter" && n.State == "follower" && (successor == nil || successor.Tiebreaker):
			successor = n
		}
	}
	if successor == nil || !s.leads() {
		return nil, status.Errorf(status.Unavailable, "no node of that majority is the leader")
	}
	return successor, s.elect(ctx, successor.Id)
}

func (s *Server) reportDivergence(ctx context.Context, leaderAddr string, d *divergence) error {
	c := client.New(client.Config{Addrs: []string{leaderAddr}, Who: s.cfg.ID, Keys: s.cfg.Keys})
	what := fmt.Sprintf("metadata node %s has diverged from the majority by command %d, and copies the majority's state", s.cfg.ID, d.index)
	ctx, cancel := context.WithTimeout(ctx, electWait) // this node may be elected again meanwhile
	defer cancel()
	_, err := c.Do(ctx, &pb.Command{Op: &pb.Command_Note{Note: &pb.Note{What: what}}})
	return errors.Join(err, c.Close())
}

// storeAsSnapshot verifies a backup of this cluster, and makes its state the newest snapshot.
func (s *Server) storeAsSnapshot(ctx context.Context, backup *bufio.Reader) error {
	if _, err := backup.Peek(1); err != nil { // readHeader would call a refusal a corrupt backup
		return err
	}
	h, err := readHeader(backup)
	if err != nil {
		return err
	}
	for s.applied() < h.Index { // the term and the members at that index must come from committed entries
		if linux.Sleep(ctx, askEvery) != nil {
			return status.Errorf(status.Timeout, "this node has not received command %d", h.Index)
		}
	}
	sink, err := s.createSnapshotAt(h.Index)
	if err != nil {
		return err
	}
	applied, _, err := readPairs(io.TeeReader(backup, sink), func(_, _ []byte) error { return nil })
	if err == nil && applied != h.Index {
		err = status.Errorf(status.Corrupt, "the leader sent the state at command %d instead of %d", applied, h.Index)
	}
	if err != nil {
		return errors.Join(err, sink.Cancel())
	}
	return sink.Close()
}

// backupReader reads the pieces of a backup, and resets a timer at each.
type backupReader struct {
	stream pb.Meta_BackupClient
	stall  *time.Timer
	rest   []byte
}

// Read implements io.Reader.
func (r *backupReader) Read(b []byte) (int, error) {
	for len(r.rest) == 0 {
		piece, err := r.stream.Recv()
		if err == nil {
			err = status.New(status.Kind(piece.Status), piece.Detail)
		}
		if err != nil {
			return 0, err
		}
		r.rest = piece.Data
		r.stall.Reset(copyStallTimeout)
	}
	n := copy(b, r.rest)
	r.rest = r.rest[n:]
	return n, nil
}
