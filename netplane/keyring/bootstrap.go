// This file creates and installs the initial keys of a new cluster, and resets the keys of a
// machine that rejoins.

package keyring

import (
	"bytes"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"time"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// firstPrefix starts the bootstrap string given to each machine of a new cluster.
const firstPrefix = "cairn-keys-1-"

// FirstKeys generates a key for each machine of a new cluster. It takes the machines' names in the
// trust list and returns a bootstrap string for each.
func FirstKeys(names []string) (map[string]string, error) {
	list, keys := &pb.Trust{Number: 1, Mode: Require}, map[string][]byte{}
	for _, n := range names {
		b, err := NewKey()
		if err != nil {
			return nil, err
		}
		o, err := parseKey(b)
		if err != nil {
			return nil, err
		}
		keys[n] = b
		list.Keys = append(list.Keys, &pb.Identity{Name: n, Key: o.key[:]})
	}
	out := map[string]string{}
	for n, k := range keys {
		b, err := proto.Marshal(&pb.FirstKeys{PrivateKey: k, Trust: list})
		if err != nil {
			return nil, err
		}
		out[n] = firstPrefix + base64.RawURLEncoding.EncodeToString(b)
	}
	return out, nil
}

// Begin installs a bootstrap string from FirstKeys in a directory that has no key yet. Because the
// key has been in a file that was copied between machines, it is backdated so that it is rotated first.
func Begin(dir, first string) error {
	path := filepath.Join(dir, keyFile)
	if _, err := os.Stat(path); !errors.Is(err, os.ErrNotExist) {
		return err
	}
	f := &pb.FirstKeys{}
	b, err := base64.RawURLEncoding.DecodeString(strings.TrimPrefix(first, firstPrefix))
	if err == nil {
		err = proto.Unmarshal(b, f)
	}
	if err == nil {
		_, err = parseKey(f.PrivateKey)
	}
	if err != nil || f.Trust == nil {
		return status.Errorf(status.Invalid, "first_keys is invalid or truncated; use the value that `cairn config new` wrote")
	}
	list, err := protojson.MarshalOptions{Multiline: true}.Marshal(f.Trust)
	if err != nil {
		return err
	}
	return errors.Join(os.MkdirAll(dir, 0o700), linux.Replace(filepath.Join(dir, listFile), list), linux.Replace(path, f.PrivateKey), os.Chtimes(path, time.Unix(1, 0), time.Unix(1, 0)))
}

// Return prepares a directory for a join token that lets its machine rejoin under its old name. It
// deletes the previous key and trust list, once per token, because the cluster rejects a revoked
// key even for joining.
func Return(dir string, t *pb.Ticket) error {
	sum, path := sha256.Sum256(t.Secret), filepath.Join(dir, ticketFile)
	if b, err := os.ReadFile(path); bytes.Equal(b, sum[:]) || err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	for _, f := range []string{listFile, nextFile, keyFile} {
		if err := os.Remove(filepath.Join(dir, f)); err != nil && !errors.Is(err, os.ErrNotExist) {
			return err
		}
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	return linux.Replace(path, sum[:])
}
