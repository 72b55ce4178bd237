package api

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"strconv"
	"sync"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/status"
)

// Live updates are a stream of server-sent events:
//
//	event: happened   an entry of the event log, as in /events
//	event: tasks      this node's tasks have changed
//	: still here      keep-alive, at least every 15 seconds
const (
	keepAliveEvery = 15 * time.Second
	notifyPause    = 100 * time.Millisecond // changes of tasks in this time share one event
	writeWait      = 10 * time.Second       // timeout for a slow reader
)

// stream writes server-sent events to one client.
type stream struct {
	mu  sync.Mutex
	w   http.ResponseWriter
	out *http.ResponseController
}

func (st *stream) send(text string) error {
	st.mu.Lock()
	defer st.mu.Unlock()
	if err := st.out.SetWriteDeadline(time.Now().Add(writeWait)); err != nil {
		return err
	}
	if _, err := fmt.Fprint(st.w, text); err != nil {
		return err
	}
	if err := st.out.Flush(); err != nil {
		return err
	}
	return st.out.SetWriteDeadline(time.Time{}) // otherwise HTTP/2 would close an idle stream
}

// changes streams live updates until the client disconnects.
func (s *Server) changes(w http.ResponseWriter, r *http.Request) {
	who := s.authenticate(w, r)
	if who == nil {
		return
	}
	ctx, cancel := context.WithCancel(r.Context())
	defer cancel()
	sess := session(who, func(string, ...any) {}, nil)
	st := &stream{w: w, out: http.NewResponseController(w)}
	if err := st.out.SetReadDeadline(time.Time{}); err != nil { // the request has been read, but the connection stays open
		writeError(w, err)
		return
	}
	w.Header().Set("Content-Type", "text/event-stream")
	w.Header().Set("Cache-Control", "no-store")
	after, err := since(ctx, sess, r)
	if err != nil {
		writeError(w, err)
		return
	}
	if st.send(": still here\n\n") != nil {
		return
	}
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() {
		defer cancel()
		_ = clusterops.Cluster(sess).FollowEvents(ctx, after, func(e clusterops.Event) error { // after an error the client reconnects
			b, err := json.Marshal(e)
			if err != nil {
				return err
			}
			return st.send(fmt.Sprintf("event: happened\nid: %d\ndata: %s\n\n", e.Seq, b))
		})
	})
	tick := time.NewTicker(keepAliveEvery)
	defer tick.Stop()
	for news := s.tasks.changed(); ; {
		text := ": still here\n\n"
		select {
		case <-ctx.Done():
			return
		case <-news:
			news = s.tasks.changed()
			text = "event: tasks\ndata: {}\n\n"
		case <-tick.C:
		}
		if st.send(text) != nil {
			cancel()
			return
		}
		_ = linux.Sleep(ctx, notifyPause) // the next select sees that ctx has ended
	}
}

// since returns the sequence number after which to stream: the one that the client sent, or else
// the latest.
func since(ctx context.Context, sess *admin.Session, r *http.Request) (uint64, error) {
	if text := cmp.Or(r.Header.Get("Last-Event-ID"), r.URL.Query().Get("after")); text != "" {
		n, err := strconv.ParseUint(text, 10, 64)
		if err != nil {
			return 0, status.Errorf(status.Invalid, "%q is not a valid event number", text)
		}
		return n, nil
	}
	all, err := sess.LastEvents(ctx, 0, 1)
	if err != nil || len(all) == 0 {
		return 0, err
	}
	return all[len(all)-1].Seq, nil
}

// changed returns a channel that is closed at the next change of any task.
func (ts *tasks) changed() <-chan struct{} {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	return ts.news
}
