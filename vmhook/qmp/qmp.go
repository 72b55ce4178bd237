// Package qmp is a client for the QEMU Machine Protocol (QMP).
//
// A Client runs on a connection that the caller provides. It handles the greeting and capability
// negotiation, matches replies to commands by ID, and delivers events. It never retries, and the
// only command that it knows is qmp_capabilities. Source: docs/interop/qmp-spec of QEMU 7.2.
package qmp

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/proto/status"
)

// The bounds of a Client.
const (
	// LineMaxBytes bounds one message; the longest real ones
	// (query-qmp-schema) have about 200 KiB.
	LineMaxBytes = 8 << 20
	// EventsMax limits the unread events. The oldest are dropped, because an unread event must
	// never block a reply.
	EventsMax = 256
	// PendingMax limits the unanswered commands, including abandoned ones. QEMU 7.2 queues 8 and
	// then stops reading.
	PendingMax = 6
)

// Event is an asynchronous notification from QEMU.
type Event struct {
	Name    string          `json:"event"`
	Data    json.RawMessage `json:"data"`
	Seconds int64           // timestamp by the host's clock
	Micros  int64
}

// At returns when the event occurred. On a busy machine it may be delivered much later.
func (e Event) At() time.Time { return time.Unix(e.Seconds, 1000*e.Micros) }

// Error is QEMU's reply to a command that failed.
type Error struct {
	Command string
	Class   string `json:"class"`
	Desc    string `json:"desc"`
}

// Error returns QEMU's description together with the command.
func (e *Error) Error() string { return fmt.Sprintf("QEMU refused %s: %s", e.Command, e.Desc) }

// Is reports whether target is the status.Kind that corresponds to the error's class.
func (e *Error) Is(target error) bool {
	k, ok := target.(status.Kind)
	return ok && k == e.kind()
}

// As exposes the kind to errors.As, so that status.Of finds it.
func (e *Error) As(target any) bool {
	k, ok := target.(*status.Kind)
	if ok {
		*k = e.kind()
	}
	return ok
}

func (e *Error) kind() status.Kind {
	switch e.Class {
	case "DeviceNotFound":
		return status.NotFound
	case "CommandNotFound":
		return status.Unsupported
	case "DeviceNotActive":
		return status.Conflict
	default:
		return status.Invalid
	}
}

// Client is one monitor connection. Its methods are safe for concurrent use.
type Client struct {
	rwc     io.ReadWriteCloser
	version string
	out     chan line     // for the writer; has a slot for each pending command
	events  chan Event    // ≤ EventsMax
	done    chan struct{} // closed when the connection has ended
	wg      sync.WaitGroup

	mu sync.Mutex
	// pending holds the unanswered commands by ID, each with a channel of capacity 1 for its reply. An
	// entry stays even if its caller has given up, because QEMU still has the command.
	pending map[uint64]chan message
	nextID  uint64
	err     error // why the connection ended; set before done is closed
	ended   bool
}

// line is a command for the writer, optionally with a file to pass to QEMU.
type line struct {
	text []byte
	file *os.File // owned by the line
}

// message is any message from the monitor.
type message struct {
	QMP *struct {
		Version struct {
			QEMU struct{ Major, Minor, Micro int } `json:"qemu"`
		} `json:"version"`
		Capabilities []string `json:"capabilities"`
	} `json:"QMP"`
	Event     string          `json:"event"`
	Data      json.RawMessage `json:"data"`
	Timestamp struct {
		Seconds int64 `json:"seconds"`
		Micros  int64 `json:"microseconds"`
	} `json:"timestamp"`
	ID     *uint64         `json:"id"`
	Return json.RawMessage `json:"return"`
	Err    *Error          `json:"error"`
}

// New reads the greeting from rwc and negotiates capabilities. It takes ownership of rwc even on
// failure. A monitor serves one client at a time and sends no greeting until the previous client
// has gone; ctx limits that wait.
func New(ctx context.Context, rwc io.ReadWriteCloser) (*Client, error) {
	c := &Client{
		rwc:     rwc,
		out:     make(chan line, PendingMax),
		events:  make(chan Event, EventsMax),
		done:    make(chan struct{}),
		pending: map[uint64]chan message{},
	}
	greeting := make(chan message, 1)
	c.wg.Add(2)
	go c.read(greeting)
	go c.write()
	if err := c.negotiate(ctx, greeting); err != nil {
		if cerr := c.Close(); cerr != nil {
			err = fmt.Errorf("%w; closing: %v", err, cerr)
		}
		return nil, err
	}
	return c, nil
}

func (c *Client) negotiate(ctx context.Context, greeting <-chan message) error {
	var g message
	select {
	case g = <-greeting:
	case <-c.done:
		return status.Errorf(status.Unavailable, "the QEMU monitor hung up before its greeting: %w", c.Err())
	case <-ctx.Done():
		return status.Errorf(status.Timeout, "no greeting from the QEMU monitor; another program may be using its socket: %w", ctx.Err())
	}
	if g.QMP == nil {
		return status.Errorf(status.Unsupported, "the socket is not a QEMU monitor: its first line is not a QMP greeting")
	}
	v := g.QMP.Version.QEMU
	c.version = fmt.Sprintf("%d.%d.%d", v.Major, v.Minor, v.Micro)
	// With oob enabled, QEMU keeps reading while a command is blocked.
	enable := slices.DeleteFunc(g.QMP.Capabilities, func(name string) bool { return name != "oob" })
	return c.Do(ctx, "qmp_capabilities", map[string]any{"enable": enable}, nil)
}

// Version returns QEMU's version, for example "7.2.22".
func (c *Client) Version() string { return c.version }

// Events returns the channel of events. It is closed when the connection is.
func (c *Client) Events() <-chan Event { return c.events }

// Done returns a channel that is closed when the connection has ended. Err returns the reason.
func (c *Client) Done() <-chan struct{} { return c.done }

// Err returns why the connection ended, or nil while it is open.
func (c *Client) Err() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.err
}

// Do executes a command and decodes its reply into result, unless that is nil. If ctx ends first,
// Do returns status.Unknown, because the command may still take effect.
func (c *Client) Do(ctx context.Context, command string, args, result any) error {
	return c.do(ctx, command, args, nil, result)
}

// DoWith is like Do for a command that passes a file descriptor, such as getfd. The connection must
// be a Unix socket.
func (c *Client) DoWith(ctx context.Context, file *os.File, command string, args any) error {
	fd, err := unix.FcntlInt(file.Fd(), unix.F_DUPFD_CLOEXEC, 0) // the caller may close its file before it is sent
	if err != nil {
		return status.Errorf(status.IO, "%s: %w", command, err)
	}
	return c.do(ctx, command, args, os.NewFile(uintptr(fd), file.Name()), nil)
}

func (c *Client) do(ctx context.Context, command string, args any, file *os.File, result any) error {
	answer, err := c.send(command, args, file)
	if err != nil {
		if file != nil {
			err = errors.Join(err, file.Close())
		}
		return err
	}
	select {
	case m := <-answer:
		return decode(m, command, result)
	case <-c.done:
		return status.Errorf(status.Unknown, "%s: the connection to QEMU ended without an answer: %w", command, c.Err())
	case <-ctx.Done():
		return status.Errorf(status.Unknown, "%s: no answer from QEMU: %w", command, ctx.Err())
	}
}

func decode(m message, command string, result any) error {
	if m.Err != nil {
		m.Err.Command = command
		return m.Err
	}
	if result == nil {
		return nil
	}
	if err := json.Unmarshal(m.Return, result); err != nil {
		return status.Errorf(status.Unsupported, "%s: unexpected answer from QEMU: %w", command, err)
	}
	return nil
}

// send queues a command and returns the channel for its reply. It never blocks: if too many
// commands are pending, it returns status.Unavailable without sending.
func (c *Client) send(command string, args any, file *os.File) (<-chan message, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.ended {
		return nil, status.Errorf(status.Unavailable, "the connection to QEMU has ended: %w", c.err)
	}
	if waiting := len(c.pending); waiting >= PendingMax {
		return nil, status.Errorf(status.Unavailable, "%s: QEMU does not respond; %d commands are pending", command, waiting)
	}
	req := map[string]any{"execute": command, "id": c.nextID + 1}
	if args != nil {
		req["arguments"] = args
	}
	text, err := json.Marshal(req)
	if err != nil {
		return nil, status.Errorf(status.Invalid, "%s: arguments: %w", command, err)
	}
	c.nextID++
	answer := make(chan message, 1)
	c.pending[c.nextID] = answer
	c.out <- line{append(text, '\n'), file} // never blocks: one slot per pending command
	return answer, nil
}

// Close ends the connection and waits for its goroutines.
func (c *Client) Close() error {
	err := c.end(status.Errorf(status.Shutdown, "closed by this client"))
	c.wg.Wait()
	return err
}

// end closes the connection once and keeps the first reason.
func (c *Client) end(why error) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.ended {
		return nil
	}
	c.ended, c.err = true, why
	close(c.done)
	if err := c.rwc.Close(); err != nil {
		return status.Errorf(status.IO, "close the connection to QEMU: %w", err)
	}
	return nil
}

// fail is like end, for the reader and writer goroutines. It adds any error from closing to the
// reason.
func (c *Client) fail(why error) {
	if err := c.end(why); err != nil {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.err = errors.Join(c.err, err)
	}
}

func (c *Client) write() {
	defer c.wg.Done()
	for {
		select {
		case l := <-c.out:
			if err := c.writeLine(l); err != nil {
				c.fail(status.Errorf(status.Unavailable, "write to QEMU: %w", err))
				return
			}
		case <-c.done:
			return
		}
	}
}

func (c *Client) writeLine(l line) error {
	if l.file == nil {
		_, err := c.rwc.Write(l.text)
		return err
	}
	err := error(status.Errorf(status.Unsupported, "files can be passed only over unix sockets"))
	if u, ok := c.rwc.(*net.UnixConn); ok {
		_, _, err = u.WriteMsgUnix(l.text, unix.UnixRights(int(l.file.Fd())), nil)
	}
	return errors.Join(err, l.file.Close())
}

func (c *Client) read(greeting chan<- message) {
	defer c.wg.Done()
	defer close(c.events)
	r := bufio.NewReaderSize(c.rwc, 64<<10)
	for first := true; ; first = false {
		line, err := readLine(r)
		if err != nil {
			c.fail(err)
			return
		}
		var m message
		if err := json.Unmarshal(line, &m); err != nil {
			c.fail(status.Errorf(status.Unsupported, "the QEMU monitor sent invalid JSON: %w", err))
			return
		}
		switch {
		case first:
			greeting <- m
		case m.Event != "":
			c.offer(Event{m.Event, m.Data, m.Timestamp.Seconds, m.Timestamp.Micros})
		default:
			if err := c.answer(m); err != nil {
				c.fail(err)
				return
			}
		}
	}
}

// answer delivers a reply to its caller, which may have given up already.
func (c *Client) answer(m message) error {
	if m.ID == nil {
		// A reply without an ID means that QEMU could not parse a command.
		desc := "a reply without an id"
		if m.Err != nil {
			desc = m.Err.Desc
		}
		return status.Errorf(status.Internal, "QEMU did not understand a command: %s", desc)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if reply, ok := c.pending[*m.ID]; ok {
		delete(c.pending, *m.ID)
		reply <- m // never blocks: one reply per ID
	}
	return nil
}

// offer queues an event, dropping the oldest one if the queue is full.
func (c *Client) offer(e Event) {
	for {
		select {
		case c.events <- e:
			return
		default:
		}
		select {
		case <-c.events:
		default:
		}
	}
}

// readLine returns the next line, at most LineMaxBytes long.
func readLine(r *bufio.Reader) ([]byte, error) {
	var line []byte
	for {
		part, err := r.ReadSlice('\n')
		line = append(line, part...)
		switch {
		case len(line) > LineMaxBytes:
			return nil, status.Errorf(status.TooBig, "a line of the QEMU monitor is longer than %d bytes", LineMaxBytes)
		case err == nil:
			if line = bytes.TrimSpace(line); len(line) > 0 {
				return line, nil
			}
			line = nil
		case errors.Is(err, bufio.ErrBufferFull):
		case errors.Is(err, io.EOF):
			return nil, status.Errorf(status.Unavailable, "QEMU closed the connection: %w", err)
		default:
			return nil, status.Errorf(status.Unavailable, "read from QEMU: %w", err)
		}
	}
}
