// This file keeps the sessions that logins open.

package api

import (
	"cmp"
	"context"
	"crypto/aes"
	"crypto/cipher"
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/internal/share"
)

const (
	sessionMaxAge   = 7 * 24 * time.Hour
	sessionIdle     = time.Hour // the default for the console; a script's session has none
	maxSessions     = 2048
	maxSessionsEach = 128 // of one user, or of the users of one tenant

	sessionFile      = "sessions.json"
	sessionFormat    = 1
	sessionSaveEvery = time.Minute // only for the times of last use
)

// loginSession holds a credential on behalf of a client. The client's cookie and optional secret
// yield both its ID and the key to the credential, so neither the node's file nor the cookie of the
// console is of use alone.
type loginSession struct {
	ID      string    `json:"id"`
	Token   []byte    `json:"token"` // encrypted
	Owner   string    `json:"owner"` // whose share it uses
	User    string    `json:"user"`
	Console bool      `json:"console"` // it has a secret
	Began   time.Time `json:"began"`
	Used    time.Time `json:"used"` // guarded by the store's mutex

	SignOn *signOnTerms `json:"signOn,omitempty"` // nil: its user has logged in with a token

	ended chan struct{}
}

type savedSessions struct {
	Format   int             `json:"format"`
	Sessions []*loginSession `json:"sessions"`
}

// sessionStore holds the sessions of one node. It saves them, because a user who has logged in with
// a one-time link could not log in again after a restart.
type sessionStore struct {
	path string
	idle time.Duration // as configured; 0: the default
	log  *slog.Logger

	saving sync.Mutex // orders the writes to the file
	mu     sync.Mutex // guards the fields below
	by     map[string]*loginSession
	dirty  bool
}

func openSessions(path string, idle time.Duration, log *slog.Logger) *sessionStore {
	st := &sessionStore{path: path, idle: idle, log: log, by: map[string]*loginSession{}}
	var saved savedSessions
	b, err := os.ReadFile(path)
	if err == nil {
		err = json.Unmarshal(b, &saved)
	}
	if err == nil && (saved.Format != sessionFormat || slices.Contains(saved.Sessions, nil)) {
		err = fmt.Errorf("%s has format %d, or is damaged", path, saved.Format)
	}
	if err != nil {
		if !errors.Is(err, os.ErrNotExist) {
			log.Warn("cannot load the console's sessions; its users must log in again", "err", err)
		}
		return st
	}
	for _, s := range saved.Sessions {
		s.ended, st.by[s.ID] = make(chan struct{}), s
	}
	return st
}

// sessionKeys derives a session's ID and cipher from what its client presents.
func sessionKeys(cookie, secret string) (string, cipher.AEAD, error) {
	keys, err := hkdf.Key(sha256.New, []byte(cookie+"\x00"+secret), nil, "cairn session", 64)
	if err != nil {
		return "", nil, err
	}
	block, err := aes.NewCipher(keys[32:])
	if err != nil {
		return "", nil, err
	}
	aead, err := cipher.NewGCMWithRandomNonce(block)
	return hex.EncodeToString(keys[:32]), aead, err
}

// open starts a session and returns its cookie. At a limit it ends the least recently used session
// of the caller that has the most.
func (st *sessionStore) open(token, secret string, owner share.Owner, user string, terms *signOnTerms) (string, error) {
	cookie := rand.Text()
	id, aead, err := sessionKeys(cookie, secret)
	if err != nil {
		return "", err
	}
	now := time.Now()
	st.mu.Lock()
	st.expire()
	all := slices.SortedFunc(maps.Values(st.by), func(a, b *loginSession) int { return a.Used.Compare(b.Used) })
	own := slices.DeleteFunc(slices.Clone(all), func(s *loginSession) bool { return s.Owner != owner.Name })
	if len(own) >= maxSessionsEach {
		st.remove(own[share.Victim(own, func(s *loginSession) string { return s.User })])
	} else if len(all) >= maxSessions {
		st.remove(all[share.Victim(all, func(s *loginSession) string { return s.Owner })])
	}
	st.by[id], st.dirty = &loginSession{ID: id, Token: aead.Seal(nil, nil, []byte(token), nil), Owner: owner.Name, User: user, Console: secret != "",
		Began: now, Used: now, SignOn: terms, ended: make(chan struct{})}, true
	st.mu.Unlock()
	st.saveOrWarn()
	return cookie, nil
}

// find returns the credential of a valid session and the session, or "" and nil.
func (st *sessionStore) find(cookie, secret string) (string, *loginSession) {
	id, aead, err := sessionKeys(cookie, secret)
	st.mu.Lock()
	s := st.by[id]
	st.mu.Unlock()
	if err != nil || s == nil || !st.valid(s) {
		return "", nil
	}
	token, err := aead.Open(nil, nil, s.Token, nil)
	if err != nil {
		return "", nil
	}
	return string(token), s
}

// valid reports whether a session has not ended, and ends it if its time is up.
func (st *sessionStore) valid(s *loginSession) bool {
	st.mu.Lock()
	defer st.mu.Unlock()
	if st.expired(s) {
		st.remove(s)
	}
	return st.by[s.ID] == s
}

// touch records that a session's user is active.
func (st *sessionStore) touch(s *loginSession) {
	st.mu.Lock()
	defer st.mu.Unlock()
	s.Used, st.dirty = time.Now(), true
}

// end ends a session. An error means that it would be valid again after a restart.
func (st *sessionStore) end(s *loginSession) error {
	st.mu.Lock()
	st.remove(s)
	st.mu.Unlock()
	return st.save()
}

// expired, expire and remove need st.mu.
func (st *sessionStore) expired(s *loginSession) bool {
	if s.SignOn != nil && !time.Now().Before(s.SignOn.Until) {
		return true
	}
	idle := sessionMaxAge
	if s.Console {
		idle = sessionIdle
	}
	return time.Since(s.Began) >= sessionMaxAge || time.Since(s.Used) >= cmp.Or(st.idle, idle)
}

func (st *sessionStore) expire() {
	for _, s := range st.by {
		if st.expired(s) {
			st.remove(s)
		}
	}
}

func (st *sessionStore) remove(s *loginSession) {
	if st.by[s.ID] == s {
		delete(st.by, s.ID)
		close(s.ended)
		st.dirty = true
	}
}

// save writes the sessions if they have changed. If it cannot, for example on a full disk, it deletes
// the file, which may hold a session that has ended. It fails only if that file remains.
func (st *sessionStore) save() error {
	st.saving.Lock()
	defer st.saving.Unlock()
	st.mu.Lock()
	st.expire()
	if !st.dirty {
		st.mu.Unlock()
		return nil
	}
	b, err := json.Marshal(savedSessions{sessionFormat, slices.Collect(maps.Values(st.by))})
	st.dirty = false
	st.mu.Unlock()
	if err == nil {
		err = linux.Replace(st.path, b)
	}
	if err == nil {
		return nil
	}
	st.mu.Lock()
	st.dirty = true
	st.mu.Unlock()
	st.log.Warn("cannot save the console's sessions; a restart will end them", "err", err)
	if err := os.Remove(st.path); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return nil
}

func (st *sessionStore) saveOrWarn() {
	if err := st.save(); err != nil {
		st.log.Warn("cannot delete the outdated file of the console's sessions", "err", err)
	}
}

// run saves the sessions periodically, and once more when ctx ends.
func (st *sessionStore) run(ctx context.Context) {
	for linux.Sleep(ctx, sessionSaveEvery) == nil {
		st.saveOrWarn()
	}
	st.saveOrWarn()
}
