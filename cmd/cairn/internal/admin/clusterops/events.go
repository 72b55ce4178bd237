// This file formats and follows the cluster's event log.

package clusterops

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/pb"
)

// Event is an entry of `cairn events -o json`.
type Event struct {
	_ struct{} `doc:"an entry of the event log"`

	Seq     uint64 `json:"seq" doc:"sequence number"`
	Time    string `json:"time" doc:"when it happened, in RFC 3339"`
	Who     string `json:"who" doc:"the user or machine that asked for it"`
	Via     string `json:"via,omitempty" doc:"host that acted for the user"`
	What    string `json:"what" doc:"what happened"`
	Outcome string `json:"outcome" doc:"done, or the reason for the failure"`
}

// ViewEvent converts an event to its JSON form.
func ViewEvent(e *pb.Event) Event {
	who, via := e.Who, e.TaskHost
	if e.ForUser != "" {
		who, via = e.ForUser, e.Who
	}
	return Event{Seq: e.Seq, Time: units.Time(e.TimeUnixNs), Who: units.Dash(who), Via: via, What: e.What, Outcome: cmp.Or(e.Outcome, "done")}
}

// Author returns the user, with the host that acted for that user.
func (e Event) Author() string {
	if e.Via == "" {
		return e.Who
	}
	return e.Who + " (via " + e.Via + ")"
}

// ListEvents selects events.
type ListEvents struct {
	After uint64 `json:"-" query:"after" flag:"after" doc:"sequence number after which to start"`
	Last  int    `json:"-" query:"last" flag:"last" short:"n" doc:"number of most recent events to show (default: all that the log keeps)"`
}

// ListEvents returns events, oldest first.
func (s ClusterService) ListEvents(ctx context.Context, r ListEvents) ([]Event, error) {
	list, err := s.LastEvents(ctx, r.After, uint64(max(r.Last, 0)))
	out := []Event{}
	for _, e := range list {
		out = append(out, ViewEvent(e))
	}
	return out, err
}

// FollowEvents calls take for each new event until ctx ends. The watch only signals that there are
// new events, which are then read from the leader. No node is ahead of the leader, so the leader
// has every event that a watch announces.
func (s ClusterService) FollowEvents(ctx context.Context, after uint64, take func(Event) error) error {
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	news, ended := make(chan struct{}, 1), make(chan error, 1)
	wg.Go(func() {
		ended <- s.Meta.Watch(ctx, 0, func(rep *pb.WatchReply) error {
			if len(news) == 0 && (rep.Resync || slices.ContainsFunc(rep.Changes, func(c *pb.Change) bool { return c.GetEvent() > 0 })) {
				news <- struct{}{}
			}
			return nil
		})
	})
	for {
		select {
		case err := <-ended:
			return err
		case <-news:
		}
		var err error
		if after, err = s.takeEvents(ctx, after, take); err != nil {
			return err
		}
		_ = linux.Sleep(ctx, followPause) // if ctx ends, so does the watch
	}
}

// followPause bounds a follower's queries. They count towards its rate, although most of the events
// that cause them may be other tenants'.
const followPause = 250 * time.Millisecond

// takeEvents calls take for each event after the given one, and returns the number of the last.
func (s ClusterService) takeEvents(ctx context.Context, after uint64, take func(Event) error) (uint64, error) {
	for {
		qctx, cancel := context.WithTimeout(ctx, admin.ShortWait)
		list, err := s.Events(qctx, after)
		cancel()
		if err != nil {
			return after, err
		}
		for _, e := range list {
			after = e.Seq
			if err := take(ViewEvent(e)); err != nil {
				return after, err
			}
		}
		if len(list) < admin.EventsMax {
			return after, nil
		}
	}
}
