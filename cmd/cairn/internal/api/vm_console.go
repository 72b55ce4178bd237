package api

import (
	"context"
	"crypto/rand"
	"encoding/base64"
	"fmt"
	"io"
	"net/http"
	"sync"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/vmops"
	"github.com/cairnstore/cairn/proto/status"
)

// A VM's console reaches the browser as server-sent events with base64 data. Input is sent in
// separate requests that carry the stream's ID:
//
//	event: ready   data: the stream's ID
//	data: …        the VM's output

type terminal struct {
	who  *caller
	conn io.Writer
	mu   *sync.Mutex // serializes writes
}

type terminals struct {
	mu sync.Mutex // guards by
	by map[string]terminal
}

// add registers a console under a random ID, which only its caller learns.
func (ts *terminals) add(t terminal) string {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	if ts.by == nil {
		ts.by = map[string]terminal{}
	}
	id := rand.Text()
	ts.by[id] = t
	return id
}

func (ts *terminals) remove(id string) {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	delete(ts.by, id)
}

// terminal streams a VM's serial console or display until the client disconnects.
func (s *Server) terminal(w http.ResponseWriter, r *http.Request) {
	who := s.authenticate(w, r)
	if who == nil {
		return
	}
	part := r.PathValue("part")
	if part != "console" && part != "display" {
		writeError(w, errNoRoute(r))
		return
	}
	if err := (&op{requires: []rpc{hostRPC("ReachVM")}}).allowed(who.peer); err != nil {
		writeError(w, err)
		return
	}
	ctx, cancel := context.WithCancel(r.Context())
	defer cancel()
	conn, err := vmops.VMs(session(who, func(string, ...any) {}, nil)).Connect(ctx, r.PathValue("name"), part)
	if err != nil {
		writeError(w, err)
		return
	}
	id := s.terminals.add(terminal{who, conn, &sync.Mutex{}})
	defer s.terminals.remove(id)
	stop := context.AfterFunc(ctx, func() { _ = conn.Close() }) // unblocks the read below
	defer stop()
	st := &stream{w: w, out: http.NewResponseController(w)}
	if st.out.SetReadDeadline(time.Time{}) != nil {
		return
	}
	w.Header().Set("Content-Type", "text/event-stream")
	w.Header().Set("Cache-Control", "no-store")
	text, buf := fmt.Sprintf("event: ready\ndata: %s\n\n", id), make([]byte, 16<<10)
	for err == nil && st.send(text) == nil {
		var n int
		n, err = conn.Read(buf)
		text = fmt.Sprintf("data: %s\n\n", base64.StdEncoding.EncodeToString(buf[:n]))
	}
	_ = st.send("event: end\ndata: \n\n") // the client may have disconnected
}

// Typed is keyboard input for a console.
type Typed struct {
	Data []byte `json:"data" doc:"input bytes in base64"`
}

func (s *Server) typed(w http.ResponseWriter, r *http.Request) {
	who := s.authenticate(w, r)
	if who == nil {
		return
	}
	var in Typed
	if err := decode(r, &in); err != nil {
		writeError(w, err)
		return
	}
	s.terminals.mu.Lock()
	t, ok := s.terminals.by[r.PathValue("id")]
	s.terminals.mu.Unlock()
	if !ok || t.who.clusterConn != who.clusterConn {
		writeError(w, status.Errorf(status.NotFound, "this console is closed: open it again"))
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if _, err := t.conn.Write(in.Data); err != nil {
		writeError(w, err)
		return
	}
	writeJSON(w, http.StatusOK, none{})
}
