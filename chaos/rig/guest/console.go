// This file runs commands in a guest over its serial console.

package guest

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/base64"
	"errors"
	"fmt"
	"net"
	"regexp"
	"strconv"
	"sync"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/internal/retry"
	"github.com/cairnstore/cairn/proto/status"
)

// The limits of a Console.
const (
	// CommandMaxBytes is the maximum length of a command.
	CommandMaxBytes = 64 << 10
	// OutputMaxBytes limits the buffered output, from commands or unsolicited; the oldest is
	// dropped. An emulated serial port carries well below 1 MB/s, so the buffer takes seconds to
	// fill.
	OutputMaxBytes = 256 << 10
)

const (
	lineBytes = 1024 // of base64: a terminal line holds 4,095
	dialEvery = 50 * time.Millisecond
)

// loginBackoff spaces the attempts to log in, because a booting guest loses input.
var loginBackoff = retry.Backoff{First: 2 * time.Second, Max: 10 * time.Second}

// Console is a connection to a guest's serial port. Only one program can use the port at a time. A
// Console is not safe for concurrent use.
type Console struct {
	conn net.Conn
	mark string // the marker that this console's command loop prints; "" before login
	busy bool   // an abandoned command may still be running

	wg sync.WaitGroup

	mu      sync.Mutex
	buf     []byte        // read but not yet consumed; at most OutputMaxBytes
	lost    int           // bytes that preceded buf
	dropped int           // of those, the bytes dropped unread
	err     error         // why reading has ended
	fresh   chan struct{} // capacity 1: buf or err has changed
}

// Output is the result of a command.
type Output struct {
	Text   string // stdout and stderr, interleaved
	Status int    // exit status
}

// Open waits for a console's socket, connects, and starts reading. It sends nothing; see Login.
func Open(ctx context.Context, socket string) (*Console, error) {
	c := &Console{fresh: make(chan struct{}, 1)}
	err := machines.Wait{Every: dialEvery, Timeout: machines.Forever}.Retry(ctx, func() (err error) {
		c.conn, err = new(net.Dialer).DialContext(ctx, "unix", socket)
		return err
	})
	if err != nil {
		return nil, status.Errorf(status.Timeout, "no guest console at %s: %w", socket, err)
	}
	c.wg.Go(c.read)
	return c, nil
}

// Dial calls Open and Login. It returns once the guest accepts commands.
func Dial(ctx context.Context, socket string) (*Console, error) {
	c, err := Open(ctx, socket)
	if err != nil {
		return nil, err
	}
	if err := c.Login(ctx); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return c, nil
}

func (c *Console) read() {
	part := make([]byte, 32<<10)
	for {
		n, err := c.conn.Read(part)
		c.mu.Lock()
		c.buf = append(c.buf, part[:n]...)
		if over := len(c.buf) - OutputMaxBytes; over > 0 {
			// Drop half the buffer at a time, to avoid copying on every read.
			over = min(len(c.buf), over+OutputMaxBytes/2)
			c.buf = bytes.Clone(c.buf[over:])
			c.lost, c.dropped = c.lost+over, c.dropped+over
		}
		if err != nil {
			c.err = status.Errorf(status.Unavailable, "the guest's console is gone: %w", err)
		}
		c.mu.Unlock()
		select {
		case c.fresh <- struct{}{}:
		default:
		}
		if err != nil {
			return
		}
	}
}

// Login starts the command loop that Run needs, whether the guest is booting, at a prompt, or still
// in the loop of an earlier program.
func (c *Console) Login(ctx context.Context) error {
	wait := loginBackoff.First
	for {
		var nonce [8]byte
		_, _ = rand.Read(nonce[:]) // crypto/rand.Read never fails
		mark := fmt.Sprintf("#%x#", nonce)
		// The quotes keep the echo of this line from matching the mark. The interrupt comes first,
		// on its own line, to flush earlier input.
		line := fmt.Sprintf("\x03\ncairn-loop '%s''%s'\n", mark[:4], mark[4:])
		if err := c.Send(ctx, []byte(line)); err != nil {
			return err
		}
		try, cancel := context.WithTimeout(ctx, wait)
		_, err := c.Expect(try, regexp.MustCompile(`\n`+mark+` ready\r?\n`))
		cancel()
		if err == nil {
			c.mark, c.busy = mark, false
			return nil
		}
		if ctx.Err() != nil || !errors.Is(err, status.Timeout) {
			return fmt.Errorf("no shell on the guest's console: %w", err)
		}
		wait = loginBackoff.Next(wait)
	}
}

// Send types raw bytes.
func (c *Console) Send(ctx context.Context, data []byte) error {
	stop := context.AfterFunc(ctx, func() {
		// This only unblocks the write below, which reports any failure.
		_ = c.conn.SetWriteDeadline(time.Unix(1, 0))
	})
	_, err := c.conn.Write(data)
	if !stop() && ctx.Err() != nil {
		err = errors.Join(ctx.Err(), c.conn.SetWriteDeadline(time.Time{}))
	}
	if err != nil {
		return status.Errorf(status.Of(cmp.Or(ctx.Err(), err)), "write to the guest's console: %w", err)
	}
	return nil
}

// Expect waits until the guest's output matches re. It consumes and returns the output up to the
// end of the match.
func (c *Console) Expect(ctx context.Context, re *regexp.Regexp) ([]byte, error) {
	return c.take(ctx, re.String(), func(buf []byte, _ int) int {
		if loc := re.FindIndex(buf); loc != nil {
			return loc[1]
		}
		return -1
	})
}

// until is like Expect for a literal string, and runs in time linear in the output.
func (c *Console) until(ctx context.Context, text string) ([]byte, error) {
	return c.take(ctx, text, func(buf []byte, seen int) int {
		from := max(0, seen-len(text))
		if i := bytes.Index(buf[from:], []byte(text)); i >= 0 {
			return from + i + len(text)
		}
		return -1
	})
}

// take waits until find returns the number of buffered bytes to consume. seen tells find how many
// it has already searched.
func (c *Console) take(ctx context.Context, what string, find func(buf []byte, seen int) int) ([]byte, error) {
	searched := 0 // bytes since the console was opened, lost ones included
	for {
		c.mu.Lock()
		if n := find(c.buf, max(0, searched-c.lost)); n >= 0 {
			out := bytes.Clone(c.buf[:n])
			c.buf = c.buf[n:]
			c.lost += n
			c.mu.Unlock()
			return out, nil
		}
		searched = c.lost + len(c.buf)
		err, tail := c.err, lastBytes(c.buf, 200)
		c.mu.Unlock()
		if err != nil {
			return nil, fmt.Errorf("%w; last output: %q", err, tail)
		}
		select {
		case <-c.fresh:
		case <-ctx.Done():
			return nil, status.Errorf(status.Of(ctx.Err()), "the guest did not print %q: %w; last output: %q", what, ctx.Err(), tail)
		}
	}
}

// Run runs a command with sh -c, with empty stdin, and waits for it. A non-zero exit status is not
// an error; see Output.Status. If ctx ends first, the command keeps running until the next Run
// interrupts it.
func (c *Console) Run(ctx context.Context, command string) (Output, error) {
	if len(command) > CommandMaxBytes {
		return Output{}, status.Errorf(status.TooBig, "the guest command has %d bytes; the limit is %d", len(command), CommandMaxBytes)
	}
	if c.mark == "" || c.busy {
		if err := c.Login(ctx); err != nil {
			return Output{}, err
		}
	}
	c.busy = true
	if err := c.Send(ctx, encode(command)); err != nil {
		return Output{}, err
	}
	if _, err := c.until(ctx, "\n"+c.mark+" begin\n"); err != nil {
		return Output{}, err
	}
	c.mu.Lock()
	dropped := c.dropped
	c.mu.Unlock()
	end := "\n" + c.mark + " end "
	text, err := c.until(ctx, end)
	if err != nil {
		return Output{}, fmt.Errorf("guest command %.60q: %w", command, err)
	}
	digits, err := c.until(ctx, "\n")
	if err != nil {
		return Output{}, fmt.Errorf("guest command %.60q: %w", command, err)
	}
	code, err := strconv.Atoi(string(digits[:len(digits)-1]))
	if err != nil {
		return Output{}, status.Errorf(status.Internal, "guest command's exit status: %w", err)
	}
	c.busy = false
	c.mu.Lock()
	dropped = c.dropped - dropped
	c.mu.Unlock()
	if dropped > 0 {
		return Output{}, status.Errorf(status.TooBig, "guest command %.60q printed more than %d bytes", command, OutputMaxBytes)
	}
	return Output{Text: string(text[:len(text)-len(end)]), Status: code}, nil
}

// Must is like Run, but a non-zero exit status is an error. It returns the output without trailing
// newlines.
func (c *Console) Must(ctx context.Context, command string) (string, error) {
	out, err := c.Run(ctx, command)
	if err != nil {
		return "", err
	}
	if out.Status != 0 {
		return "", status.Errorf(status.IO, "guest command %.100q exited with status %d: %s", command, out.Status, lastBytes([]byte(out.Text), 500))
	}
	return string(bytes.TrimRight([]byte(out.Text), "\n")), nil
}

// encode encodes a command for the guest's loop: lines of base64, then a dot.
func encode(command string) []byte {
	text := base64.StdEncoding.EncodeToString([]byte(command))
	var b bytes.Buffer
	for len(text) > 0 {
		n := min(len(text), lineBytes)
		b.WriteString(text[:n])
		b.WriteByte('\n')
		text = text[n:]
	}
	b.WriteString(".\n")
	return b.Bytes()
}

// Close returns the console to the interactive shell and disconnects.
func (c *Console) Close() error {
	c.mu.Lock()
	gone := c.err != nil
	c.mu.Unlock()
	if c.mark != "" && !c.busy && !gone {
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		_ = c.Send(ctx, []byte("quit\n")) // the guest may be gone by now
	}
	err := c.conn.Close()
	c.wg.Wait()
	if err != nil {
		return status.Errorf(status.IO, "close the guest's console: %w", err)
	}
	return nil
}
