// This file breaks down the latency of slow requests for `cairn why`.

package clusterops

import (
	"fmt"
	"time"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// SlowRequest is an entry of `cairn why -o json`. Its total latency is queue + before + the slowest
// replica + after.
type SlowRequest struct {
	_ struct{} `doc:"a slow request, with the stages of its latency"`

	Ended    string `json:"ended" doc:"when it completed"`
	Op       string `json:"op" doc:"type of the request, such as read, write or flush"`
	FUA      bool   `json:"fua,omitempty" doc:"whether it had to be durable"`
	Offset   uint64 `json:"offset" doc:"offset in the volume, in bytes"`
	Length   uint64 `json:"length" doc:"length in bytes"`
	Result   string `json:"result" doc:"its result"`
	TotalUs  uint64 `json:"totalUs" doc:"its latency"`
	QueueUs  uint64 `json:"queueUs" doc:"time before the engine took it"` // read from the client's socket, not yet passed to the engine
	BeforeUs uint64 `json:"beforeUs" doc:"time in the engine before any replica was contacted"`
	AfterUs  uint64 `json:"afterUs" doc:"time from the last required reply until completion"`
	Replicas []Leg  `json:"replicas" doc:"each replica's part"`
}

// Leg is the part of a request that went to one replica.
type Leg struct {
	_ struct{} `doc:"one replica's part in a request"`

	Host      string `json:"host" doc:"name of the host"`
	Store     string `json:"store" doc:"ID of the store"`
	Answered  bool   `json:"answered" doc:"false if the request completed without this replica"`
	TimeUs    uint64 `json:"timeUs" doc:"time until its reply"`
	NetworkUs uint64 `json:"networkUs" doc:"time in the network"`
	StoreUs   uint64 `json:"storeUs" doc:"time in the store"`
}

// ViewSlow converts a slow request to its JSON form.
func ViewSlow(q *pb.SlowRequest) SlowRequest {
	w := SlowRequest{Ended: time.Unix(0, q.EndedUnixNs).Format("15:04:05.000"), Op: q.Op, FUA: q.Fua, Offset: q.Offset, Length: q.Length,
		Result: status.Kind(q.Status).String(), TotalUs: q.TotalUs, QueueUs: q.QueueUs, BeforeUs: q.BeforeUs, AfterUs: q.AfterUs, Replicas: []Leg{}}
	for _, l := range q.Legs {
		w.Replicas = append(w.Replicas, Leg{Host: l.Host, Store: fmt.Sprintf("%x", l.Store), Answered: l.Answered, TimeUs: l.TimeUs,
			NetworkUs: l.TimeUs - min(l.StoreUs, l.TimeUs), StoreUs: l.StoreUs})
	}
	return w
}

// Slowest returns the replica that the request waited for: the last one to reply.
func (w *SlowRequest) Slowest() Leg {
	var out Leg
	for _, l := range w.Replicas {
		if l.Answered && l.TimeUs >= out.TimeUs {
			out = l
		}
	}
	return out
}

// Stages returns the request's stages and their durations, in chronological order.
func (w *SlowRequest) Stages() (names [5]string, us [5]uint64) {
	l := w.Slowest()
	return [5]string{"queue", "engine", "network", "store", "after"}, [5]uint64{w.QueueUs, w.BeforeUs, l.NetworkUs, l.StoreUs, w.AfterUs}
}

// Verdict returns one sentence that names the stage in which the requests spent the most time.
func Verdict(ws []SlowRequest) string {
	sums, total := map[string]uint64{}, uint64(0)
	for i := range ws {
		names, us := ws[i].Stages()
		host := ws[i].Slowest().Host
		for k, n := range us {
			what := names[k]
			if (what == "network" || what == "store") && host != "" {
				what += " of " + host
			}
			sums[what] += n
			total += n
		}
	}
	most := ""
	for what, n := range sums {
		if most == "" || n > sums[most] || n == sums[most] && what < most {
			most = what
		}
	}
	if total == 0 {
		return "No request took measurable time."
	}
	if len(ws) == 1 {
		return fmt.Sprintf("This request spent %d %% of its time in: %s.", 100*sums[most]/total, most)
	}
	return fmt.Sprintf("These %d requests spent %d %% of their time in: %s.", len(ws), 100*sums[most]/total, most)
}
