package storm

import (
	"context"
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cairnstore/cairn/nbd"
	"github.com/cairnstore/cairn/proto/status"
)

// place is where the volume was served when the metadata was last asked.
type place struct {
	uri, host string
	epoch     uint32
}

// whereabouts follow the volume. What a command that moves it has answered is not enough:
// several may be on their way, and one that failed may be done later.
type whereabouts struct {
	one   sync.Mutex // whoever has it may take the volume elsewhere
	at    atomic.Pointer[place]
	moves atomic.Int64 // begins and ends of commands that move it
	busy  atomic.Int64 // commands that move it, on their way
	asked atomic.Int64 // unix ns of the last question
}

func (r *rig) place() place {
	if p := r.where.at.Load(); p != nil {
		return *p
	}
	return place{}
}

// look asks the metadata where the volume is. An older answer that comes late is ignored.
func (r *rig) look(ctx context.Context) error {
	v, err := r.ShowVolume(ctx, r.volume())
	if err != nil {
		return err
	}
	if v.URI == "" {
		return errNowhere
	}
	next := &place{nbd.UnixURI(r.volume(), r.socket(v.Holder)), v.Holder, v.Epoch}
	for {
		old := r.where.at.Load()
		if old != nil && old.epoch > next.epoch || r.where.at.CompareAndSwap(old, next) {
			return nil
		}
	}
}

// lookEverySecond is look for clients that cannot connect: one of them asks.
func (r *rig) lookEverySecond(ctx context.Context) {
	now, last := time.Now().UnixNano(), r.where.asked.Load()
	if now-last > int64(time.Second) && r.where.asked.CompareAndSwap(last, now) {
		_ = r.look(ctx) // the next one asks again
	}
}

// give has a host serve the volume from now on. Clients of the old one see errors, which
// are no fault of anybody.
func (r *rig) give(ctx context.Context, host string, how ...string) error {
	r.where.busy.Add(1)
	r.where.moves.Add(1)
	defer func() { r.where.moves.Add(1); r.where.busy.Add(-1) }()
	_, err := r.CairnWithin(ctx, moveWait, append([]string{"volume", "attach", r.volume(), "--host", host}, how...)...)
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), moveWait)
	defer cancel()
	looked := r.Await(ctx, "some host serves the volume", func(ctx context.Context) (bool, string, error) {
		lerr := r.look(ctx)
		if errors.Is(lerr, errNowhere) { // a takeover that stopped half-way: whoever wants the volume asks again
			_, lerr = r.Cairn(ctx, "volume", "attach", r.volume(), "--host", host, "--takeover", "--force")
			return false, "", lerr
		}
		return lerr == nil, "", lerr
	})
	return errors.Join(err, looked)
}

var errNowhere = status.New(status.Unavailable, "the volume is attached nowhere")

// isGone tells the answer of a gateway that has no longer got the volume.
func isGone(err error) bool {
	k := status.Of(err)
	return k == status.Permission || k == status.Shutdown
}

// short is a failed command's sentence without what leads to it.
func short(err error) string {
	line, _, _ := strings.Cut(err.Error(), "\n")
	if i := strings.LastIndex(line, ": cairn: "); i >= 0 {
		line = line[i+len(": cairn: "):]
	}
	return line
}
