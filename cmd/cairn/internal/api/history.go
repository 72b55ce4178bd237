// This file samples and serves the I/O and rebuild history that the console charts.

package api

import (
	"bytes"
	"context"
	"errors"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/history"
	"github.com/cairnstore/cairn/proto/linux"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// The history is saved to historyFile in the node's directory, every historySaveEvery and at
// shutdown.
const (
	historyFile      = "history.gz"
	historySaveEvery = time.Hour
)

func (s *Server) loadHistory() {
	b, err := os.ReadFile(filepath.Join(s.cfg.Dir, historyFile))
	if err == nil {
		err = s.rates.Load(bytes.NewReader(b))
	}
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		s.log.Warn("cannot load the console's history; its charts start empty", "err", err)
	}
}

func (s *Server) saveHistory() {
	var b bytes.Buffer
	err := s.rates.Save(&b)
	if err == nil {
		err = linux.Replace(filepath.Join(s.cfg.Dir, historyFile), b.Bytes())
	}
	if err != nil {
		s.log.Warn("cannot save the console's history", "err", err)
	}
}

// sampleActivity periodically records the cluster's activity, using this node's own credential.
// Access is checked when the history is requested.
func (s *Server) sampleActivity() {
	sess := &admin.Session{Meta: s.meta, Conns: s.conns, Who: s.cfg.ID, Say: func(string, ...any) {}}
	s.loadHistory()
	defer s.saveHistory()
	tick, save := time.NewTicker(history.FineStep*time.Second), time.NewTicker(historySaveEvery)
	defer tick.Stop()
	defer save.Stop()
	for {
		select {
		case <-save.C:
			s.saveHistory()
			continue
		case <-s.ctx.Done():
			return
		case <-tick.C:
		}
		ctx, cancel := context.WithTimeout(s.ctx, history.FineStep*time.Second)
		if now, err := sess.Cluster().Activity(ctx); err == nil { // on error the history has a gap
			at := time.Now()
			s.rates.Take(float64(at.UnixMilli())/1000, now.Counts)
			s.rates.Copies(at.Unix(), now.Out, func(volume string) bool { return now.Attached[volume] })
			s.rates.Stores(at.Unix(), now.Stores)
		}
		cancel()
	}
}

const historySeconds = 3600 // default time range

// history serves the read and write rates of a volume or of the whole cluster.
func (s *Server) history(w http.ResponseWriter, r *http.Request) {
	who := s.authenticate(w, r)
	if who == nil {
		return
	}
	ctx, cancel := context.WithTimeout(r.Context(), readWait)
	defer cancel()
	volume, seconds := r.URL.Query().Get("volume"), int64(historySeconds)
	var v *pb.Volume
	var err error
	if text := r.URL.Query().Get("seconds"); text != "" {
		if seconds, err = strconv.ParseInt(text, 10, 64); err != nil || seconds <= 0 {
			err = status.Errorf(status.Invalid, "%q is not a valid number of seconds", text)
		}
	}
	if err == nil && volume != "" { // the metadata service decides whether the caller may see the volume
		v, err = who.meta.Volume(ctx, volume)
	} else if err == nil {
		err = (&op{requires: seeCluster}).allowed(who.peer)
	}
	if err != nil {
		writeError(w, err)
		return
	}
	if now := time.Now().Unix(); v == nil {
		writeJSON(w, http.StatusOK, s.rates.Points("", now, seconds))
	} else {
		writeJSON(w, http.StatusOK, s.rates.VolumePoints(v.Id, v.Name, v.CreatedUnixNs/1e9, now, seconds))
	}
}

// rebuilds serves the replica resyncs, store drains and store rebuilds that this node has observed.
func (s *Server) rebuilds(w http.ResponseWriter, r *http.Request) {
	who := s.authenticate(w, r)
	if who == nil {
		return
	}
	if err := (&op{requires: seeCluster}).allowed(who.peer); err != nil {
		writeError(w, err)
		return
	}
	writeJSON(w, http.StatusOK, s.rates.Rebuilds())
}
