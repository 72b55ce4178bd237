package remote

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/status"
)

// This file implements a machine's consent to fault injection: a file that holds an expiry time and
// disappears on reboot. It guards against mistakes, such as a wrong name in a list. It is not a
// security boundary, since root needs no agent to do harm.

// consentFile returns the consent file of the calling thread's network namespace, which is what
// distinguishes the machines of a lab.
func consentFile() (string, error) {
	ns, err := os.Readlink("/proc/thread-self/ns/net")
	if err != nil {
		return "", fmt.Errorf("cannot determine the network namespace: %w", err)
	}
	return filepath.Join(keyring.RunDir(), "chaos-"+strings.Trim(ns, "net:[]")), nil
}

// Allow permits fault injection on this machine until the given time.
func Allow(until time.Time) error {
	file, err := consentFile()
	if err == nil {
		err = os.MkdirAll(filepath.Dir(file), 0o700)
	}
	if err != nil {
		return err
	}
	return linux.Replace(file, []byte(until.Format(time.RFC3339)))
}

// Forbid withdraws the consent, if any. Agents then undo their active faults.
func Forbid() error {
	file, err := consentFile()
	if err == nil {
		err = os.Remove(file)
	}
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	return err
}

// allowed returns nil while the consent is valid.
func allowed() error {
	file, err := consentFile()
	if err != nil {
		return err
	}
	b, err := os.ReadFile(file)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	if until, err := time.Parse(time.RFC3339, string(b)); err != nil || time.Now().After(until) {
		return status.Errorf(status.Permission, "this machine does not allow fault injection: run `cairn chaos allow --for 1h` on it to give consent")
	}
	return nil
}
