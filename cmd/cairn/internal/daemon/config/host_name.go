package config

import (
	"errors"
	"os"
	"path/filepath"
	"strings"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/status"
)

// A host's directory records the host's name (DIR/name). Under another name the cluster would treat
// it as a different host, and would not recognize its replicas.

func nameFile(dir string) string { return filepath.Join(dir, "name") }

// recordedName returns "" if the file is missing, or if a file system repair has left it empty.
func recordedName(dir string) (string, error) {
	b, err := os.ReadFile(nameFile(dir))
	if errors.Is(err, os.ErrNotExist) {
		return "", nil
	}
	return strings.Trim(string(b), " \t\r\n\x00"), err
}

// CheckHostName refuses a name that differs from the one recorded in a directory.
func CheckHostName(dir, name string) error {
	was, err := recordedName(dir)
	if err != nil {
		return err
	}
	if was != "" && was != name {
		return status.Errorf(status.Conflict, "%s is the directory of host %s, which cannot be renamed to %s: set name = %q again. A different "+
			"host needs its own dir and stores", dir, was, name, was)
	}
	return nil
}

// Known reports whether this host has registered with the cluster before, which implies that its
// key exists and is enrolled.
func (c *Host) Known() bool {
	_, err := os.Stat(nameFile(c.Dir))
	return err == nil
}

// KeepHostName records the name under which the host has registered.
func KeepHostName(dir, name string) error {
	if was, err := recordedName(dir); err != nil || was != "" {
		return err
	}
	return linux.Replace(nameFile(dir), []byte(name+"\n"))
}
