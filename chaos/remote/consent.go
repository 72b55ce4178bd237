package remote

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/linux"
	"github.com/cairnstore/cairn/proto/status"
)

// A machine's consent is a file with the time when it ends, and goes with the machine's boot.
// It guards against mistakes, such as a wrong name in a list: root needs no agent to do harm.

// consentFile is that of the calling thread's network, which is what tells the machines of a
// lab apart.
func consentFile() (string, error) {
	ns, err := os.Readlink("/proc/thread-self/ns/net")
	if err != nil {
		return "", fmt.Errorf("cannot tell the network namespace: %w", err)
	}
	return filepath.Join(keyring.RunDir(), "chaos-"+strings.Trim(ns, "net:[]")), nil
}

// Allow lets runs break this machine until then.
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

// Forbid withdraws the consent, if there is one. Faults that last are undone.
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

// allowed is nil while the consent lasts.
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
		return status.Errorf(status.Permission, "this machine does not let a run break it: `cairn chaos allow --for 1h` there gives its consent")
	}
	return nil
}
