// Package vault wraps and unwraps the keys of encrypted volumes. A host's wrapping keys come from
// files, systemd credentials or a key service. The package knows nothing about volumes:
// chunk/gateway and chunk/cipher decide which key a volume uses and where it is stored.
//
// A key service is accessed through two commands that the administrator configures. One reads 32
// bytes from standard input and writes them wrapped to standard output, and the other does the
// reverse. Unwrapped keys are cached for this user's next process (key_cache.go), so a restart does
// not wait for the service. A hung service delays only the callers that need it, and only for a
// bounded time. Services are health-checked before they are needed (health_check.go).
package vault

import (
	"bytes"
	"cmp"
	"context"
	"crypto/aes"
	"crypto/cipher"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"
	"unicode"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/internal/text"
	"github.com/cairnstore/cairn/proto/status"
)

// Default is the name of the wrapping key that is used unless another is specified.
const Default = "default"

// Limits on requests to a key service and on its responses.
const (
	KeyBytes    = 32               // size of every key
	MaxWrapped  = 2 << 10          // maximum size of a wrapped key
	serviceWait = 10 * time.Second // timeout for a request, and separately for queueing it
	maxRequests = 8                // concurrent requests per service
)

// Key is a wrapping key as defined in the host's configuration. Exactly one of File, Credential and
// the pair of commands is set.
type Key struct {
	Name       string   `toml:"name"`
	File       string   `toml:"file,omitempty"`       // created by `cairn config key`
	Credential string   `toml:"credential,omitempty"` // systemd credential (LoadCredentialEncrypted=) with a key file's content
	Wrap       []string `toml:"wrap,omitempty"`       // command and arguments
	Unwrap     []string `toml:"unwrap,omitempty"`
	OldFiles   []string `toml:"old_files,omitempty"` // former keys of this name, used only to unwrap
}

// Check validates the key's definition.
func (k *Key) Check() error {
	ways := 0
	for _, is := range []bool{k.File != "", k.Credential != "", len(k.Wrap)+len(k.Unwrap) > 0} {
		if is {
			ways++
		}
	}
	switch {
	case k.Name == "":
		return fmt.Errorf("a [[key]] has no name")
	case ways != 1:
		return fmt.Errorf("key %s needs one of file, credential, or wrap and unwrap", k.Name)
	case (len(k.Wrap) > 0) != (len(k.Unwrap) > 0):
		return fmt.Errorf("key %s needs both commands, wrap and unwrap", k.Name)
	case strings.Contains(k.Credential, "/"):
		return fmt.Errorf("key %s: credential = %q is not a valid credential name", k.Name, k.Credential)
	}
	return nil
}

// Vault holds the wrapping keys of one host. It is safe for concurrent use.
type Vault struct {
	// MayWrap is called before a key wraps anything and can veto it. Set it before first use.
	MayWrap func(ctx context.Context, name, fingerprint string) error

	keys  []Key
	wait  time.Duration            // serviceWait
	turns map[string]chan struct{} // per key name, a semaphore of requests to its service
}

// New returns a vault for keys that have passed Check.
func New(keys []Key) *Vault {
	v := &Vault{keys: keys, wait: serviceWait, turns: map[string]chan struct{}{}}
	v.MayWrap = func(context.Context, string, string) error { return nil }
	for _, k := range keys {
		v.turns[k.Name] = make(chan struct{}, maxRequests)
	}
	return v
}

// ServiceFingerprint is the fingerprint of any key service, since a service never reveals its key.
const ServiceFingerprint = "service"

// fingerprint distinguishes keys that share a name, without revealing anything about them.
func fingerprint(key []byte) string {
	sum := sha256.Sum256(append([]byte("cairn key mark 1 "), key...))
	return hex.EncodeToString(sum[:4])
}

// Fingerprint reads the key and returns its fingerprint. It does not contact a key service.
func (k *Key) Fingerprint() (string, error) {
	if len(k.Unwrap) > 0 {
		return ServiceFingerprint, nil
	}
	key, err := k.read()
	if err != nil {
		return "", err
	}
	return fingerprint(key), nil
}

// Fingerprints returns, by name, the fingerprints of the usable keys and the errors of the others.
func (v *Vault) Fingerprints() (usable map[string]string, failed map[string]error) {
	usable, failed = map[string]string{}, map[string]error{}
	for _, k := range v.keys {
		if f, err := k.Fingerprint(); err != nil {
			failed[k.Name] = err
		} else {
			usable[k.Name] = f
		}
	}
	return usable, failed
}

func (v *Vault) key(name string) (*Key, error) {
	for i := range v.keys {
		if v.keys[i].Name == name {
			return &v.keys[i], nil
		}
	}
	return nil, status.Errorf(status.NotFound, "this host has no key %q: add it to the host's configuration as a [[key]], and restart the host", name)
}

// Wrap wraps a volume's key with the named wrapping key.
func (v *Vault) Wrap(ctx context.Context, name string, secret []byte) ([]byte, error) {
	k, err := v.key(name)
	if err != nil {
		return nil, err
	}
	if len(k.Wrap) > 0 {
		if err := v.MayWrap(ctx, name, ServiceFingerprint); err != nil {
			return nil, err
		}
		out, err := v.callService(ctx, k, k.Wrap, secret, MaxWrapped)
		if err == nil {
			cacheKey(name, out, secret)
		}
		return out, err
	}
	key, err := k.read()
	if err != nil {
		return nil, err
	}
	if err := v.MayWrap(ctx, name, fingerprint(key)); err != nil {
		return nil, err
	}
	a, err := newAEAD(key)
	if err != nil {
		return nil, err
	}
	nonce := make([]byte, a.NonceSize())
	_, _ = rand.Read(nonce) // never fails
	return a.Seal(nonce, nonce, secret, purpose), nil
}

// purpose is authenticated with every wrapped key.
var purpose = []byte("cairn volume key 1")

// Unwrap unwraps a volume's key.
func (v *Vault) Unwrap(ctx context.Context, name string, wrapped []byte) ([]byte, error) {
	k, err := v.key(name)
	if err != nil {
		return nil, err
	}
	var oldErr error
	for _, file := range k.OldFiles { // tried first, because a key service may be slow to fail
		secret, err := (&Key{Name: name, File: file}).unwrap(wrapped)
		if err == nil {
			return secret, nil
		}
		if !errors.Is(err, errOtherKey) {
			oldErr = err
		}
	}
	if len(k.Unwrap) > 0 {
		if secret := cachedKey(name, wrapped); len(secret) == KeyBytes {
			return secret, nil
		}
		secret, err := v.serviceUnwrap(ctx, k, wrapped)
		if err == nil {
			cacheKey(name, wrapped, secret)
		}
		return secret, err
	}
	secret, err := k.unwrap(wrapped)
	if errors.Is(err, errOtherKey) {
		return nil, cmp.Or(oldErr, error(status.Errorf(status.Permission, "key %s of this host is not the one that wrapped the volume's key: use another host, or add that "+
			"key's file to old_files of the [[key]]; never overwrite a key file", name)))
	}
	return secret, err
}

var errOtherKey = errors.New("wrapped by another key")

// unwrap unwraps a volume's key with the key in a file.
func (k *Key) unwrap(wrapped []byte) ([]byte, error) {
	key, err := k.read()
	if err != nil {
		return nil, err
	}
	a, err := newAEAD(key)
	if err != nil {
		return nil, err
	}
	if n := a.NonceSize(); len(wrapped) > n {
		if secret, err := a.Open(nil, wrapped[:n], wrapped[n:], purpose); err == nil {
			return secret, nil
		}
	}
	return nil, errOtherKey
}

// serviceUnwrap unwraps a key through a key service.
func (v *Vault) serviceUnwrap(ctx context.Context, k *Key, wrapped []byte) ([]byte, error) {
	secret, err := v.callService(ctx, k, k.Unwrap, wrapped, KeyBytes)
	if err == nil && len(secret) != KeyBytes {
		err = status.Errorf(status.Invalid, "key %s: %s returned %d bytes instead of %d", k.Name, k.Unwrap[0], len(secret), KeyBytes)
	}
	return secret, err
}

// callService runs a command of a key service. Requests beyond maxRequests are queued, which
// happens when a host takes over many volumes at once.
func (v *Vault) callService(ctx context.Context, k *Key, command []string, in []byte, most int) ([]byte, error) {
	late := time.NewTimer(v.wait)
	defer late.Stop()
	select {
	case v.turns[k.Name] <- struct{}{}:
		defer func() { <-v.turns[k.Name] }()
	case <-late.C:
		return nil, status.Errorf(status.Timeout, "key %s: timed out waiting behind %d unanswered requests to %s", k.Name, maxRequests, command[0])
	case <-ctx.Done():
		return nil, status.Errorf(status.Timeout, "key %s: the request to %s was canceled: %w", k.Name, command[0], ctx.Err())
	}
	ctx, cancel := context.WithTimeout(ctx, v.wait)
	defer cancel()
	cmd := exec.CommandContext(ctx, command[0], command[1:]...)
	var out, said bytes.Buffer
	cmd.Stdin, cmd.Stdout, cmd.Stderr = bytes.NewReader(in), &out, &said
	cmd.WaitDelay = time.Second
	err := cmd.Run()
	switch {
	case ctx.Err() != nil:
		return nil, status.Errorf(status.Timeout, "key %s: %s did not respond within %v", k.Name, command[0], v.wait)
	case err != nil:
		line, _, _ := strings.Cut(strings.TrimSpace(said.String()), "\n")
		return nil, status.Errorf(status.Permission, "key %s: %s failed (%w): %.200s", k.Name, command[0], err, cmp.Or(line, "no error output"))
	case out.Len() == 0 || out.Len() > most:
		return nil, status.Errorf(status.Invalid, "key %s: %s returned %d bytes; expected 1 to %d", k.Name, command[0], out.Len(), most)
	}
	return out.Bytes(), nil
}

// fileHead is the prefix of a key file. The key follows in hexadecimal.
const fileHead = "cairn-key-1 "

// maxKeyFile is how many bytes of a key file are read.
const maxKeyFile = 4 << 10

// NewKey returns the content of a new key file.
func NewKey() []byte {
	var key [KeyBytes]byte
	_, _ = rand.Read(key[:]) // never fails
	return []byte(fileHead + hex.EncodeToString(key[:]) + "\n")
}

// NewFile creates a key file that only its owner can read.
func NewFile(path string) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return fmt.Errorf("cannot create the key's directory: %w", err)
	}
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if errors.Is(err, os.ErrExist) {
		return status.Errorf(status.Exists, "%s exists, and volumes may need the key in it: choose another file", path)
	}
	if err != nil {
		return fmt.Errorf("cannot create a key file: %w", err)
	}
	_, err = f.Write(NewKey())
	if err = errors.Join(err, f.Sync(), f.Close(), linux.SyncName(path)); err != nil {
		// Remove the file, or the page cache would keep serving a key that is not on disk.
		return errors.Join(fmt.Errorf("cannot write the key file: %w", err), os.Remove(path))
	}
	return nil
}

// newAEAD returns the cipher for a key from a file.
func newAEAD(key []byte) (cipher.AEAD, error) {
	block, err := aes.NewCipher(key)
	if err != nil {
		return nil, err
	}
	return cipher.NewGCM(block)
}

// read reads the key from its file.
func (k *Key) read() ([]byte, error) {
	path := k.File
	if k.Credential != "" {
		dir := os.Getenv("CREDENTIALS_DIRECTORY")
		if dir == "" {
			return nil, status.Errorf(status.NotFound, "key %s: systemd has given this process no credentials: add LoadCredentialEncrypted= to its unit", k.Name)
		}
		path = filepath.Join(dir, k.Credential)
	}
	f, err := os.Open(path)
	if err != nil {
		return nil, status.Errorf(status.NotFound, "key %s cannot be read: %w", k.Name, err)
	}
	defer f.Close() //nolint:errcheck // it was only read
	st, err := f.Stat()
	if err != nil {
		return nil, fmt.Errorf("key %s cannot be read: %w", k.Name, err)
	}
	if k.File != "" && st.Mode().Perm()&0o077 != 0 {
		return nil, status.Errorf(status.Permission, "key %s: %s is accessible to users other than its owner: run `chmod 600` on it", k.Name, path)
	}
	b, err := text.ReadAll(io.LimitReader(f, maxKeyFile), 4*maxKeyFile)
	if err != nil {
		return nil, status.Errorf(status.Corrupt, "key %s cannot be read from %s: %w", k.Name, path, err)
	}
	digits, is := strings.CutPrefix(strings.TrimSpace(string(b)), fileHead)
	if end := strings.IndexFunc(digits, unicode.IsSpace); end >= 0 {
		digits = digits[:end] // a note may follow the key
	}
	key, err := hex.DecodeString(digits)
	if !is || err != nil || len(key) != KeyBytes {
		return nil, status.Errorf(status.Corrupt, "key %s: %s is not a cairn key file, or is damaged: restore it from your backup", k.Name, path)
	}
	return key, nil
}
