// This file remembers what each client has opened, so that it cannot reconnect to other data under
// the same name. cairn's own clients keep their binding themselves (package nbd).

package server

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net"
	"sync"
	"sync/atomic"
	"syscall"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// maxBindings limits Bindings. Beyond it, the client that has been away for longest is forgotten.
const maxBindings = 8192

// Bindings holds the bindings of clients that are connected, or that have lost their connection and
// may come back. A client that closes its connection gives its binding up. The JSON form is meant for
// the server's next process. The zero value is empty.
type Bindings struct {
	Changed func() // if set, it is called when the JSON form has changed
	// AwaitSaved, if set, is called before a client is served, and waits for what Changed has begun. lasting
	// means that the client is new and can outlive a reboot. An error refuses a client that was never saved.
	AwaitSaved func(lasting bool) error
	Hint       string // ends the refusal of a client

	mu   sync.Mutex // guards the fields below
	all  map[clientExport]*bound
	uses uint64
}

// peer identifies a client: a process, or else all processes that share an address or a user.
type peer struct {
	Boot    string `json:"boot,omitempty"` // of a local client
	PID     int    `json:"pid,omitempty"`
	Started uint64 `json:"started,omitempty"` // tells the processes of one PID apart
	Name    string `json:"name,omitempty"`    // if PID is 0
	Guest   bool   `json:"guest,omitempty"`   // it uses a listener of ServeWhere
}

type clientExport struct {
	Client peer   `json:"client"`
	Export string `json:"export"`
}

type bound struct {
	clientExport
	Binding ids.Binding `json:"binding"`
	New     bool        `json:"new,omitempty"` // it is remote, and AwaitSaved has yet to admit it

	// Others is the number of connections beyond the first, open or lost. It is only set in the JSON form.
	Others int `json:"others,omitempty"`

	conns   int    // that are open
	lost    int    // connections that the client did not close, and that no other has replaced
	used    uint64 // Bindings.uses at the last open
	unsaved bool

	// standIns is the number of lost writable connections whose replacements may have come from other programs
	// of the same peer. Once one of those has written, they are taken for the lost ones.
	standIns int
}

// others returns Others. A process is one client, however many connections it has.
func (e *bound) others() int {
	if e.Client.PID != 0 {
		return 0
	}
	return max(max(e.conns, e.standIns)+e.lost-1, 0)
}

// bootID is set once it has been read, which takes a free descriptor.
var bootID atomic.Pointer[string]

func thisBoot() (string, error) {
	if id := bootID.Load(); id != nil {
		return *id, nil
	}
	id, err := linux.BootID()
	if err != nil && !unseen(err) { // if it is hidden, PID and start time remain
		return "", err
	}
	bootID.Store(&id)
	return id, nil
}

// gone reports whether a client can never come back.
func (p peer) gone() bool {
	if boot, err := thisBoot(); err == nil && p.Boot != "" && p.Boot != boot {
		return true
	}
	if p.PID == 0 {
		return false
	}
	now, err := linux.ReadProcess(p.PID)
	return unseen(err) || err == nil && now.Started != p.Started
}

// unseen reports whether an error means that a process has ended or is hidden, and not that it could not be read just now.
func unseen(err error) bool {
	return errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ESRCH) || errors.Is(err, fs.ErrPermission)
}

// peer identifies the connection's client. A certificate stays with a machine whose address changes.
func (c *conn) peer() (peer, error) {
	nc := underTLS(c.nc)
	if c.tcp {
		if len(c.who.Names) > 0 {
			return peer{Name: "certificate " + c.who.Names[0]}, nil
		}
		host, _, _ := net.SplitHostPort(c.addr)
		return peer{Name: "address " + host}, nil
	}
	boot, bootErr := thisBoot()
	p, cred := peer{Boot: boot, Guest: c.only != nil}, credentials(nc)
	switch process, err := linux.ReadProcess(int(cred.Pid)); {
	case bootErr != nil || err != nil && !unseen(err):
		return p, status.Errorf(status.Shutdown, "cannot identify the client just now: %w", cmp.Or(bootErr, err))
	case err != nil: // it is in another PID namespace
		p.Name = fmt.Sprint("user ", cred.Uid)
	default:
		p.PID, p.Started = int(cred.Pid), process.Started
	}
	return p, nil
}

// unknownClients is the entry that stands for the remote clients of a record that was lost.
var unknownClients = clientExport{Client: peer{Name: "unknown"}}

// Lose notes that the record may lack remote clients. Those that are not connected are refused until Forget.
func (b *Bindings) Lose() {
	b.update(func() bool {
		b.all[unknownClients] = &bound{clientExport: unknownClients}
		return true
	})
}

// Lost returns the refusal that Lose causes, or nil.
func (b *Bindings) Lost() error {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.lost()
}

func (b *Bindings) lost() error {
	if b.all[unknownClients] == nil {
		return nil
	}
	return status.Errorf(status.Permission, "the record of which client had which volume is lost or outdated: stop all TCP clients of this host%s", b.Hint)
}

func (b *Bindings) of(who clientExport, remote bool) (was ids.Binding, err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	e := b.all[who]
	if e != nil {
		was = e.Binding
	}
	if remote && (e == nil || e.conns == 0) {
		err = b.lost()
	}
	return was, err
}

// update calls change with the lock held, and then Changed if it returns true.
func (b *Bindings) update(change func() bool) {
	b.mu.Lock()
	if b.all == nil {
		b.all = map[clientExport]*bound{}
	}
	changed := change()
	b.mu.Unlock()
	if changed && b.Changed != nil {
		b.Changed()
	}
}

// open records a connection, and returns the function that records its end.
func (b *Bindings) open(who clientExport, now ids.Binding, writable, remote bool) (closed func(byClient, wrote bool), err error) {
	var e *bound
	var standIn, unsaved, returns bool
	b.update(func() bool {
		if e = b.all[who]; e == nil {
			b.makeRoom()
			e = &bound{clientExport: who, New: remote, unsaved: true}
			b.all[who] = e
		}
		was, others := e.Binding, e.others()
		returns = e.lost > 0
		standIn = writable && who.Client.PID == 0 && e.lost+e.standIns > 0
		if who.Client.PID != 0 {
			e.lost = 0
		} else if e.lost > 0 {
			if e.lost--; standIn {
				e.standIns++
			}
		}
		b.uses++
		e.Binding, e.conns, e.used = now, e.conns+1, b.uses
		unsaved = e.unsaved
		return unsaved || was != now || others != e.others()
	})
	if b.AwaitSaved != nil {
		err = b.AwaitSaved(unsaved && remote)
	}
	if err != nil {
		err = fmt.Errorf("a new client is refused, because after a restart it could reconnect to another volume of the same name: %w", err)
	} else if remote {
		err = b.Lost() // AwaitSaved may have found that out
	}
	if err != nil && unsaved {
		b.close(e, standIn, !returns, false)
		return nil, err
	}
	b.update(func() (changed bool) {
		changed, e.New, e.unsaved = e.New, false, false
		return changed
	})
	return func(byClient, wrote bool) { b.close(e, standIn, byClient, wrote) }, nil
}

func (b *Bindings) close(e *bound, standIn, byClient, wrote bool) {
	b.update(func() bool {
		others := e.others()
		if standIn && wrote {
			e.standIns = 0
		}
		if !byClient {
			if e.lost++; standIn && e.standIns > 0 {
				e.standIns--
			}
		}
		if e.conns--; e.conns == 0 {
			e.lost, e.standIns = e.lost+e.standIns, 0
		}
		released := e.conns == 0 && e.lost == 0
		if released {
			delete(b.all, e.clientExport)
		}
		return released || others != e.others()
	})
}

func (b *Bindings) makeRoom() {
	if len(b.all) < maxBindings {
		return
	}
	var oldest *bound
	for who, e := range b.all {
		switch {
		case e.conns > 0 || who == unknownClients:
		case who.Client.gone():
			delete(b.all, who)
		case oldest == nil || e.used < oldest.used:
			oldest = e
		}
	}
	if len(b.all) >= maxBindings && oldest != nil {
		delete(b.all, oldest.clientExport)
	}
}

// Forget lets the clients that have lost their connection to an export open it as new ones.
func (b *Bindings) Forget(export string) { b.forget(export, false) }

// ForgetGuests is Forget for the clients of ServeWhere only.
func (b *Bindings) ForgetGuests(export string) { b.forget(export, true) }

func (b *Bindings) forget(export string, guests bool) {
	b.update(func() bool {
		before := len(b.all)
		maps.DeleteFunc(b.all, func(who clientExport, e *bound) bool {
			return (who.Export == export || who == unknownClients) && e.conns == 0 && (who.Client.Guest || !guests)
		})
		return len(b.all) < before
	})
}

// MarshalJSON implements json.Marshaler.
func (b *Bindings) MarshalJSON() ([]byte, error) {
	b.mu.Lock()
	list := make([]bound, 0, len(b.all))
	for _, e := range b.all {
		list = append(list, bound{clientExport: e.clientExport, Binding: e.Binding, New: e.New, Others: e.others()})
	}
	b.mu.Unlock()
	return json.Marshal(list)
}

// UnmarshalJSON implements json.Unmarshaler. It replaces all bindings, and leaves out the processes that have ended.
func (b *Bindings) UnmarshalJSON(text []byte) error {
	var list []bound
	if err := json.Unmarshal(text, &list); err != nil {
		return err
	}
	b.update(func() bool {
		clear(b.all)
		for _, e := range list {
			if e.lost, e.unsaved = 1+e.Others, e.New; !e.Client.gone() {
				b.all[e.clientExport] = &e
			}
		}
		return false
	})
	return nil
}
