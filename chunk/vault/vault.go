// Package vault wraps the keys of encrypted volumes, and opens them again, with keys that
// a host has in a file, from systemd or from a key service.
//
// Duty: the seam to where wrapping keys are. Layer: F1. It knows no volume: which key a
// volume has, and where that is kept, chunk/gateway and chunk/cipher say.
//
// A key service is asked by two commands of the admin's: one gets 32 bytes on its standard
// input and writes them wrapped to its standard output, the other does the reverse. What one
// has opened is kept for the next process of this user (keep.go), so that a restart does not
// wait for a service. One that hangs holds up nobody but those who need it, and them for a
// bounded time; whether it still answers is tried before it is needed (watch.go).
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
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/cairnstore/cairn/proto/linux"
	"github.com/cairnstore/cairn/proto/status"
)

// Default is the key that wraps those of volumes when nobody has named another one.
const Default = "default"

// Bounds of what a key service is asked and answers.
const (
	KeyBytes    = 32               // of every key
	MaxWrapped  = 2 << 10          // bytes of a wrapped key
	serviceWait = 10 * time.Second // for one answer, and before that for one's turn
	serviceMost = 8                // questions to one service at a time
)

// Key is one wrapping key, as the host's configuration has it: exactly one of File,
// Credential, and the two commands.
type Key struct {
	Name       string   `toml:"name"`
	File       string   `toml:"file,omitempty"`       // made by `cairn config key`
	Credential string   `toml:"credential,omitempty"` // of systemd (LoadCredentialEncrypted=), with a key file's content
	Wrap       []string `toml:"wrap,omitempty"`       // command and arguments
	Unwrap     []string `toml:"unwrap,omitempty"`
	OldFiles   []string `toml:"old_files,omitempty"` // former keys of this name: they unwrap, and never wrap
}

// Check says what is wrong with a key's definition.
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
		return fmt.Errorf("key %s: credential = %q is not the name of one", k.Name, k.Credential)
	}
	return nil
}

// Vault has the keys of one host. It is safe for concurrent use.
type Vault struct {
	// MayWrap, if set before the first use, is asked before a key wraps anything.
	MayWrap func(ctx context.Context, name, fingerprint string) error

	keys  []Key
	wait  time.Duration            // serviceWait
	turns map[string]chan struct{} // of each service, by its key's name; a place in it is a question under way
}

// New returns a vault with keys that were checked.
func New(keys []Key) *Vault {
	v := &Vault{keys: keys, wait: serviceWait, turns: map[string]chan struct{}{}}
	v.MayWrap = func(context.Context, string, string) error { return nil }
	for _, k := range keys {
		v.turns[k.Name] = make(chan struct{}, serviceMost)
	}
	return v
}

// ServiceFingerprint stands for the key of any key service, which never shows its key.
const ServiceFingerprint = "service"

// fingerprint tells a key from another one of its name, and reveals nothing about the key.
func fingerprint(key []byte) string {
	sum := sha256.Sum256(append([]byte("cairn key mark 1 "), key...))
	return hex.EncodeToString(sum[:4])
}

// Fingerprint reads the key and returns its fingerprint. A key service is not asked.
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
	return nil, status.Errorf(status.NotFound, "this host has no key %q: put it into its configuration as a [[key]], and restart it", name)
}

// Wrap wraps a volume's key with the one of a name.
func (v *Vault) Wrap(ctx context.Context, name string, secret []byte) ([]byte, error) {
	k, err := v.key(name)
	if err != nil {
		return nil, err
	}
	if len(k.Wrap) > 0 {
		if err := v.MayWrap(ctx, name, ServiceFingerprint); err != nil {
			return nil, err
		}
		out, err := v.ask(ctx, k, k.Wrap, secret, MaxWrapped)
		if err == nil {
			keep(name, out, secret)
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

// Unwrap opens a volume's key.
func (v *Vault) Unwrap(ctx context.Context, name string, wrapped []byte) ([]byte, error) {
	k, err := v.key(name)
	if err != nil {
		return nil, err
	}
	var oldErr error
	for _, file := range k.OldFiles { // first, because a key service may take long to refuse
		secret, err := (&Key{Name: name, File: file}).unwrap(wrapped)
		if err == nil {
			return secret, nil
		}
		if !errors.Is(err, errOtherKey) {
			oldErr = err
		}
	}
	if len(k.Unwrap) > 0 {
		if secret := kept(name, wrapped); len(secret) == KeyBytes {
			return secret, nil
		}
		secret, err := v.open(ctx, k, wrapped)
		if err == nil {
			keep(name, wrapped, secret)
		}
		return secret, err
	}
	secret, err := k.unwrap(wrapped)
	if errors.Is(err, errOtherKey) {
		return nil, cmp.Or(oldErr, error(status.Errorf(status.Permission, "key %s of this host is not the one that wrapped the volume's: use another host, or add that key's file to old_files of the [[key]]; never overwrite a key file", name)))
	}
	return secret, err
}

var errOtherKey = errors.New("wrapped by another key")

// unwrap opens a volume's key with the key of a file.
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

// open has a key service open a key.
func (v *Vault) open(ctx context.Context, k *Key, wrapped []byte) ([]byte, error) {
	secret, err := v.ask(ctx, k, k.Unwrap, wrapped, KeyBytes)
	if err == nil && len(secret) != KeyBytes {
		err = status.Errorf(status.Invalid, "key %s: %s gave %d bytes instead of %d", k.Name, k.Unwrap[0], len(secret), KeyBytes)
	}
	return secret, err
}

// ask runs a command of a key service. A host that takes many volumes over at once asks for
// some of their keys after the others.
func (v *Vault) ask(ctx context.Context, k *Key, command []string, in []byte, most int) ([]byte, error) {
	late := time.NewTimer(v.wait)
	defer late.Stop()
	select {
	case v.turns[k.Name] <- struct{}{}:
		defer func() { <-v.turns[k.Name] }()
	case <-late.C:
		return nil, status.Errorf(status.Timeout, "key %s: %d questions to %s have no answer yet, and more are not asked at a time", k.Name, serviceMost, command[0])
	case <-ctx.Done():
		return nil, status.Errorf(status.Timeout, "key %s: nobody waits for %s any more: %w", k.Name, command[0], ctx.Err())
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
		return nil, status.Errorf(status.Timeout, "key %s: %s has not answered in %v", k.Name, command[0], v.wait)
	case err != nil:
		line, _, _ := strings.Cut(strings.TrimSpace(said.String()), "\n")
		return nil, status.Errorf(status.Permission, "key %s: %s failed (%w): %.200s", k.Name, command[0], err, cmp.Or(line, "it says nothing"))
	case out.Len() == 0 || out.Len() > most:
		return nil, status.Errorf(status.Invalid, "key %s: %s gave %d bytes, 1 to %d are possible", k.Name, command[0], out.Len(), most)
	}
	return out.Bytes(), nil
}

// fileHead begins a key file. The key follows in hexadecimal digits.
const fileHead = "cairn-key-1 "

// NewKey returns the content of a new key file.
func NewKey() []byte {
	var key [KeyBytes]byte
	_, _ = rand.Read(key[:]) // never fails
	return []byte(fileHead + hex.EncodeToString(key[:]) + "\n")
}

// NewFile makes a key file that only its owner can read.
func NewFile(path string) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return fmt.Errorf("cannot make the folder of a key: %w", err)
	}
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if errors.Is(err, os.ErrExist) {
		return status.Errorf(status.Exists, "%s exists: volumes may need the key in it; name another file", path)
	}
	if err != nil {
		return fmt.Errorf("cannot make a key file: %w", err)
	}
	_, err = f.Write(NewKey())
	if err = errors.Join(err, f.Sync(), f.Close(), linux.SyncName(path)); err != nil {
		// The page cache would go on showing a key that is on no disk.
		return errors.Join(fmt.Errorf("cannot write the key file: %w", err), os.Remove(path))
	}
	return nil
}

// newAEAD returns the cipher of a file's key.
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
			return nil, status.Errorf(status.NotFound, "key %s: systemd has given this process no credentials: LoadCredentialEncrypted= in its unit does", k.Name)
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
		return nil, status.Errorf(status.Permission, "key %s: others than its owner can read %s: `chmod 600` it", k.Name, path)
	}
	var b [len(fileHead) + 2*KeyBytes + 2]byte
	n, _ := f.Read(b[:]) // what is missing, is no key
	digits, is := strings.CutPrefix(strings.TrimSpace(string(b[:n])), fileHead)
	key, err := hex.DecodeString(digits)
	if !is || err != nil || len(key) != KeyBytes {
		return nil, status.Errorf(status.Corrupt, "key %s: %s is not a key file of cairn, or damaged: restore it from your copy", k.Name, path)
	}
	return key, nil
}
