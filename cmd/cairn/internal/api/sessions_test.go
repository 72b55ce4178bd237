package api

import (
	"bytes"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairnstore/cairn/internal/share"
)

const testToken = "cairn-api-1-example"

func testSessions(path string, idle time.Duration) *sessionStore {
	return openSessions(path, idle, slog.New(slog.DiscardHandler))
}

func (st *sessionStore) mustOpen(t *testing.T, secret, owner, user string) string {
	t.Helper()
	cookie, err := st.open(testToken, secret, share.Owner{Name: owner}, user, nil)
	if err != nil {
		t.Fatal(err)
	}
	return cookie
}

func (st *sessionStore) has(cookie, secret string) bool {
	token, _ := st.find(cookie, secret)
	return token == testToken
}

// The sleeps are in virtual time.
func TestSessionsExpire(t *testing.T) {
	for _, c := range []struct {
		name, secret       string
		idle, every, lasts time.Duration // every: how often it is used
	}{
		{"idle console", "s", 0, 0, sessionIdle},
		{"busy console", "s", 0, sessionIdle / 2, sessionMaxAge},
		{"idle script", "", 0, 0, sessionMaxAge},
		{"idle script with a setting", "", time.Minute, 0, time.Minute},
	} {
		synctest.Test(t, func(t *testing.T) {
			st := testSessions(filepath.Join(t.TempDir(), sessionFile), c.idle)
			cookie, end := st.mustOpen(t, c.secret, "ann", "ann"), time.Now().Add(c.lasts)
			_, s := st.find(cookie, c.secret)
			for c.every > 0 && time.Until(end) > c.every {
				time.Sleep(c.every)
				st.touch(s)
			}
			if time.Sleep(time.Until(end) - time.Second); !st.has(cookie, c.secret) {
				t.Fatalf("%s: ended early", c.name)
			}
			if time.Sleep(time.Second); st.has(cookie, c.secret) {
				t.Fatalf("%s: has not ended", c.name)
			}
			<-s.ended
		})
	}
}

func TestRestartKeepsSessionsAndLogouts(t *testing.T) {
	path := filepath.Join(t.TempDir(), sessionFile)
	st := testSessions(path, 0)
	stays, leaves := st.mustOpen(t, "secret-1", "ann", "ann"), st.mustOpen(t, "", "ann", "ann")
	if _, s := st.find(leaves, ""); st.end(s) != nil {
		t.Fatal("cannot end a session")
	}
	if st = testSessions(path, 0); !st.has(stays, "secret-1") || st.has(stays, "") || st.has(stays, "other") || st.has(leaves, "") {
		t.Errorf("after a restart: %v", st.by)
	}
	b, err := os.ReadFile(path)
	for _, secret := range []string{testToken, stays, "secret-1"} {
		if err != nil || bytes.Contains(b, []byte(secret)) {
			t.Errorf("the file has %q: %v", secret, err)
		}
	}
}

func TestLogoutLastsIfSavingFails(t *testing.T) {
	path := filepath.Join(t.TempDir(), sessionFile)
	st := testSessions(path, 0)
	cookie := st.mustOpen(t, "", "ann", "ann")
	if err := os.Mkdir(path+".new", 0o700); err != nil { // where the next version is written
		t.Fatal(err)
	}
	if _, s := st.find(cookie, ""); st.end(s) != nil || testSessions(path, 0).has(cookie, "") {
		t.Error("the logout has failed, or a restart has undone it")
	}
}

func TestLoginsEvictOnlyTheirOwnSessions(t *testing.T) {
	st := testSessions(filepath.Join(t.TempDir(), "missing", sessionFile), 0) // saves nothing
	admin, colleague, first := st.mustOpen(t, "", "ann", "ann"), st.mustOpen(t, "", "acme", "cy"), st.mustOpen(t, "", "acme", "bob")
	for range maxSessionsEach {
		st.mustOpen(t, "", "acme", "bob")
	}
	if len(st.by) != 1+maxSessionsEach || !st.has(admin, "") || !st.has(colleague, "") || st.has(first, "") {
		t.Errorf("one user's logins have left %d sessions, or the wrong ones", len(st.by))
	}
	for i := len(st.by); i < maxSessions; i++ {
		s := &loginSession{ID: fmt.Sprint(i), Owner: fmt.Sprint(i / 2), Began: time.Now(), Used: time.Now(), ended: make(chan struct{})}
		st.by[s.ID] = s
	}
	if last := st.mustOpen(t, "", "dee", "dee"); len(st.by) != maxSessions || !st.has(admin, "") || !st.has(last, "") {
		t.Errorf("a full store has %d sessions, or the wrong ones", len(st.by))
	}
}

// The fixture's session began at the start of virtual time.
func TestSessionFileFormat(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		if !testSessions("testdata/sessions-1.json", 0).has("COOKIE", "secret") {
			t.Error("the session of format 1 is not found")
		}
	})
}
