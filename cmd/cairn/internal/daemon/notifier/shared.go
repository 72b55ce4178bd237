// This file keeps what the nodes share outside the metadata. A full or hung disk does not hold up messages.

package notifier

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"

	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/notify"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/pb"
)

const (
	fileName   = "notifications.json"
	fileFormat = 1
)

type fileContents struct {
	Format int           `json:"format"`
	Keys   keySet        `json:"keys"`
	Ledger notify.Ledger `json:"ledger"`
}

type shared struct {
	path    string
	log     *slog.Logger
	changed chan struct{}

	saving sync.Mutex // guards saved; taken before mu
	saved  []byte

	mu     sync.Mutex // guards all below
	keys   keySet     // only appended to
	ledger notify.Ledger
}

func loadShared(dir string, log *slog.Logger) *shared {
	s := &shared{path: filepath.Join(dir, fileName), log: log, changed: make(chan struct{}, 1), ledger: notify.Ledger{}}
	var file fileContents
	b, err := os.ReadFile(s.path)
	if err == nil {
		err = json.Unmarshal(b, &file)
	}
	if err == nil && file.Format != fileFormat {
		err = fmt.Errorf("unknown format %d", file.Format)
	}
	if err == nil {
		s.saved = b
		s.merge(file.Keys, file.Ledger, nil)
	} else if !errors.Is(err, fs.ErrNotExist) {
		err = errors.Join(err, os.Rename(s.path, s.path+".damaged")) // it may hold the only key
		log.Warn("cannot read the keys and the record of notifications; the other nodes will provide them", "file", s.path, "err", err)
	}
	return s
}

func (s *shared) keySet() keySet {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.keys
}

func (s *shared) record(target uint64) notify.Record {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.ledger[target]
}

// merge adds keys and records. If there are targets, it drops the records of all others.
func (s *shared) merge(keys keySet, ledger notify.Ledger, targets []*pb.NotifyTarget) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, key := range keys {
		if len(key) == keyBytes && len(s.keys) < maxKeys && s.keys.find(keyID(key)) == nil {
			s.keys = append(s.keys, key)
		}
	}
	for id, r := range ledger {
		s.ledger[id] = s.ledger[id].Merge(r)
	}
	maps.DeleteFunc(s.ledger, func(id uint64, _ notify.Record) bool {
		return len(targets) > 0 && !slices.ContainsFunc(targets, func(t *pb.NotifyTarget) bool { return t.Id == id })
	})
	select {
	case s.changed <- struct{}{}:
	default:
	}
}

func (s *shared) encode() (*pb.NotifierState, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	b, err := json.Marshal(s.ledger)
	return &pb.NotifierState{Keys: s.keys, Ledger: b}, err
}

// save writes the file if it is outdated.
func (s *shared) save() error {
	s.saving.Lock()
	defer s.saving.Unlock()
	s.mu.Lock()
	b, err := json.Marshal(fileContents{fileFormat, s.keys, s.ledger})
	empty := len(s.keys)+len(s.ledger) == 0
	s.mu.Unlock()
	if err != nil || empty || bytes.Equal(b, s.saved) {
		return err
	}
	if err := linux.Replace(s.path, b); err != nil { // creates it with mode 0600
		return err
	}
	s.saved = b
	return nil
}

// keepSaved saves after each merge, and once more when stop is closed.
func (s *shared) keepSaved(stop <-chan struct{}) {
	for stopped, failing := false, false; !stopped; {
		select {
		case <-s.changed:
		case <-stop:
			stopped = true
		}
		err := s.save()
		if err != nil && !failing {
			s.log.Warn("cannot save the record of notifications; will retry", "err", err)
		}
		failing = err != nil
	}
}
