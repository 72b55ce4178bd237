// This file samples and serves the I/O, load and rebuild history that the console charts.

package api

import (
	"bytes"
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"net/http"
	"os"
	"path/filepath"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/vmops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/history"
	"github.com/cairnstore/cairn/internal/linux"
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
		if now, err := clusterops.Cluster(sess).Activity(ctx); err == nil { // on error the history has a gap
			at := time.Now()
			s.rates.Take(float64(at.UnixMilli())/1000, now.Sample)
			s.rates.Copies(at.Unix(), now.Out, func(volume string) bool { return now.Attached[volume] })
			s.rates.Stores(at.Unix(), now.Stores)
			s.sampleOverview(sess)
		} else {
			s.overview.Drop()
		}
		cancel()
	}
}

// sampleOverview gets half a step, so that the history has no gap.
func (s *Server) sampleOverview(sess *admin.Session) {
	ctx, cancel := context.WithTimeout(s.ctx, history.FineStep*time.Second/2)
	defer cancel()
	s.overview.Sample(ctx, clusterops.Cluster(sess), s.rates)
}

const historySeconds = 3600 // default time range

// history serves the rates of a volume, a store, a host or the whole cluster.
func (s *Server) history(w http.ResponseWriter, r *http.Request) { servePoints(s, w, r, s.points) }

// historyOfLoad serves the use of CPU, memory and network by a host or a VM.
func (s *Server) historyOfLoad(w http.ResponseWriter, r *http.Request) {
	servePoints(s, w, r, s.loadPoints)
}

type timeRange struct {
	Seconds uint32 `json:"-" query:"seconds" doc:"time range in seconds; default 3600"`
}

func (t timeRange) seconds() uint32 { return t.Seconds }

func servePoints[In interface{ seconds() uint32 }, P any](s *Server, w http.ResponseWriter, r *http.Request, find func(context.Context, *caller, In) ([]P, error)) {
	who := s.authenticate(w, r)
	if who == nil {
		return
	}
	ctx, cancel := context.WithTimeout(r.Context(), readWait)
	defer cancel()
	var in In
	if err := parseRequest(r, &in); err != nil {
		writeError(w, err)
		return
	}
	if in.seconds() == 0 && r.URL.Query().Get("seconds") != "" {
		writeError(w, status.Errorf(status.Invalid, "0 is not a valid number of seconds"))
		return
	}
	points, err := find(ctx, who, in)
	if err != nil {
		writeError(w, err)
		return
	}
	writeResult(w, r, points)
}

type historyRequest struct {
	Volume string `json:"-" query:"volume" doc:"return the history of this volume"`
	Host   string `json:"-" query:"host" doc:"return the history of this host: the I/O of the volumes that it serves, and the space of its stores"`
	Store  string `json:"-" query:"store" doc:"return the history of this store: the I/O of its block device, and its space"`
	timeRange
}

func (s *Server) points(ctx context.Context, who *caller, in historyRequest) ([]history.Rate, error) {
	now, seconds := time.Now().Unix(), int64(cmp.Or(in.Seconds, historySeconds))
	if all := in.Volume + in.Host + in.Store; all != cmp.Or(in.Volume, in.Host, in.Store) {
		return nil, status.Errorf(status.Invalid, "give only one of volume, host and store")
	}
	if in.Volume != "" { // the metadata service decides whether the caller may see the volume
		v, err := who.meta.Volume(ctx, in.Volume)
		if err != nil {
			return nil, err
		}
		return s.rates.VolumePoints(v.Id, v.Name, v.CreatedUnixNs/1e9, now, seconds), nil
	}
	if err := (&op{requires: seeCluster}).allowed(who.peer); err != nil {
		return nil, err
	}
	switch {
	case in.Host != "":
		_, err := who.meta.Host(ctx, in.Host)
		return s.rates.HostPoints(in.Host, now, seconds), err
	case in.Store != "":
		st, err := clusterops.Stores(session(who, nil, nil)).Find(ctx, in.Store)
		return s.rates.DiskPoints(hex.EncodeToString(st.GetId()), now, seconds), err
	}
	return s.rates.Points("", now, seconds), nil
}

type loadRequest struct {
	Host string `json:"-" query:"host" doc:"return the history of this host's machine"`
	VM   string `json:"-" query:"vm" doc:"return the history of this VM"`
	timeRange
}

func (s *Server) loadPoints(ctx context.Context, who *caller, in loadRequest) ([]history.Load, error) {
	now, seconds := time.Now().Unix(), int64(cmp.Or(in.Seconds, historySeconds))
	if in.VM != "" && in.Host == "" { // the metadata service decides whether the caller may see the VM
		vm, err := vmops.VMs(session(who, nil, nil)).Get(ctx, in.VM)
		if err != nil {
			return nil, err
		}
		return s.rates.VMLoad(vm, now, seconds), nil
	}
	if err := (&op{requires: seeCluster}).allowed(who.peer); err != nil {
		return nil, err
	}
	if in.VM != "" || in.Host == "" {
		return nil, status.Errorf(status.Invalid, "give either host or vm")
	}
	_, err := who.meta.Host(ctx, in.Host)
	return s.rates.HostLoad(in.Host, now, seconds), err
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
