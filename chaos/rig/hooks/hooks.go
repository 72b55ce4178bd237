// Package hooks lets a chaos run call a function of the Go test that has started it.
//
// The run executes a program that connects to the test's socket, and sends the volume's URI as a line. The
// test answers with one JSON string, which is the function's error, or empty. The run may kill that program.
package hooks

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync"
)

// Serve calls hook for each connection, until l is closed. It holds turn meanwhile, so that no hook
// starts before one that was cancelled has returned.
func Serve(ctx context.Context, l net.Listener, turn sync.Locker, hook func(ctx context.Context, uri string) error) {
	for {
		c, err := l.Accept()
		if err != nil {
			return
		}
		turn.Lock()
		answer(ctx, c, hook)
		turn.Unlock()
	}
}

func answer(ctx context.Context, c net.Conn, hook func(ctx context.Context, uri string) error) {
	defer c.Close()
	uri, err := bufio.NewReader(c).ReadString('\n')
	if err != nil {
		return // the caller was killed
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() {
		defer cancel()
		_, _ = c.Read(make([]byte, 1)) // returns when the connection ends
	}()
	failure := ""
	if err := hook(ctx, strings.TrimSpace(uri)); err != nil {
		failure = cmp.Or(err.Error(), "it failed")
	}
	_ = json.NewEncoder(c).Encode(failure) // fails if the caller was killed
}

// Call runs the function behind a socket, and returns its error.
func Call(socket, uri string) error {
	c, err := net.Dial("unix", socket)
	if err != nil {
		return fmt.Errorf("the Go test that had this hook has ended: %w", err)
	}
	defer c.Close()
	if _, err := fmt.Fprintln(c, uri); err != nil {
		return err
	}
	var failure string
	if err := json.NewDecoder(c).Decode(&failure); err != nil {
		return fmt.Errorf("the Go test has not answered: %w", err)
	}
	if failure != "" {
		return errors.New(failure)
	}
	return nil
}
