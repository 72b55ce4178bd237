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

	"github.com/cairnstore/cairn/proto/linux"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// firstPrefix begins what a machine of a new cluster is given.
const firstPrefix = "cairn-keys-1-"

// FirstKeys makes a key for each of the machines of a new cluster, by their names in the
// list, and returns what each is to begin with.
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

// Begin gives a folder without a key what FirstKeys made for it. The key has been in a
// file that people copied, so that it is the first to be changed.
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
		return status.Errorf(status.Invalid, "first_keys is not what `cairn config new` wrote, or not all of it")
	}
	list, err := protojson.MarshalOptions{Multiline: true}.Marshal(f.Trust)
	if err != nil {
		return err
	}
	return errors.Join(os.MkdirAll(dir, 0o700), linux.Replace(filepath.Join(dir, listFile), list), linux.Replace(path, f.PrivateKey), os.Chtimes(path, time.Unix(1, 0), time.Unix(1, 0)))
}

// Return prepares a folder for a ticket that lets its machine come back under its name: the
// key and the list of before go, once. The cluster refuses a key that it has removed, also at
// a join.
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
