package csi

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairnstore/cairn/internal/retry"
)

// eventLog is a Kubernetes API that accepts events, unless it is down.
type eventLog struct {
	events
	t       *testing.T
	down    atomic.Bool
	created chan string
}

func newEventLog(t *testing.T, faults *retry.Set, node string) *eventLog {
	l := &eventLog{t: t, created: make(chan string, 100)}
	l.events = events{faults: faults, node: node, api: kubernetesAPI(serviceAccount(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var e struct {
			InvolvedObject        struct{ Kind, Name string }
			Source                struct{ Component string }
			Type, Reason, Message string
		}
		err := json.NewDecoder(r.Body).Decode(&e)
		if err != nil || r.Method != http.MethodPost || r.URL.Path != "/api/v1/namespaces/default/events" || e.Type != "Warning" || e.Source.Component != Name {
			t.Errorf("%s %s: %+v, %v", r.Method, r.URL, e, err)
		}
		if l.down.Load() {
			w.WriteHeader(http.StatusServiceUnavailable)
			return
		}
		l.created <- fmt.Sprintf("%s/%s %s %s", e.InvolvedObject.Kind, e.InvolvedObject.Name, e.Reason, e.Message)
		w.WriteHeader(http.StatusCreated)
		_, _ = w.Write([]byte("{}"))
	})))}
	return l
}

// expect requires that the events that are due after a time contain these texts, one each.
func (l *eventLog) expect(after time.Duration, want ...string) {
	l.t.Helper()
	err := l.send(l.t.Context(), time.Now().Add(after))
	var got []string
	for len(l.created) > 0 {
		got = append(got, <-l.created)
	}
	if (err != nil) != l.down.Load() || !slices.EqualFunc(got, want, strings.Contains) {
		l.t.Errorf("after %v: got %q, %v; want %q", after, got, err, want)
	}
}

func TestEventsAreRepeatedWhileTheirFaultLasts(t *testing.T) {
	faults, fault := retry.NewSet(nil), retry.Work{Kind: noteLostPods, Name: "worker"}
	l := newEventLog(t, faults, "")
	l.expect(0)
	faults.Remember(fault, errors.New("forbidden"))
	l.down.Store(true)
	l.expect(0)
	l.down.Store(false)
	l.expect(0, "CSIDriver/"+Name+" PodDeletionFailed could not delete the pods of node worker")
	l.expect(29 * time.Minute)
	l.expect(30*time.Minute, "forbidden")
	faults.Remember(fault, errors.New("timeout"))
	l.expect(34 * time.Minute)
	l.expect(35*time.Minute, "timeout")
	faults.Remember(fault, nil)
	l.expect(2 * time.Hour)
}

func TestNodeReportsWhatItWorksAround(t *testing.T) {
	n, programs := newLoopNode(t, "ext4"), t.TempDir()
	l := newEventLog(t, n.d.faults, "worker")
	t.Setenv("PATH", programs+":"+os.Getenv("PATH"))
	n.must(os.WriteFile(programs+"/resize2fs", []byte("#!/bin/sh\n"), 0o755))
	n.do("stage publish unpublish unstage stage publish")
	n.must(n.releaseIfUnwanted())
	l.expect(0)

	n.failFileSystem()
	n.must(os.WriteFile(programs+"/e2fsck", []byte("#!/bin/sh\necho FIXED; exit 1\n"), 0o755))
	n.must(os.WriteFile(programs+"/resize2fs", []byte("#!/bin/sh\nexit 1\n"), 0o755))
	n.mu.Lock()
	n.detail = "volume v lost its gateway\n"
	n.mu.Unlock()
	n.do("unpublish publish")
	l.expect(0, "volume v lost its gateway", "Node/worker FileSystemNotGrown the file system of volume 7", "FileSystemRemounted", "): the driver's log has the details")

	n.must(os.WriteFile(programs+"/resize2fs", []byte("#!/bin/sh\n"), 0o755))
	n.mu.Lock()
	n.detail = ""
	n.mu.Unlock()
	n.do("expand")
	l.expect(time.Hour, "FileSystemRemounted", "FileSystemRepaired")
}

func TestRetriedWorkIsReportedAfterAMinute(t *testing.T) {
	dir := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		d := newDriver(Config{Device: dir, Log: slog.New(slog.DiscardHandler)})
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		go d.releaseUnwanted(ctx)
		go (&lostPods{api: kubernetesAPI(dir), log: d.cfg.Log, faults: d.faults, every: time.Second}).run(ctx)
		if err := d.operate(ctx, 7, nil, d.releaseIfUnwanted); err == nil {
			t.Error("a device was checked without the device service")
		}
		for _, want := range [][]string{nil, {noteRelease, noteNoService, noteWatch}} {
			time.Sleep(45 * time.Second)
			if got := d.faults.Failures(); !slices.EqualFunc(got, want, func(f retry.Failure, kind string) bool { return f.Kind == kind }) {
				t.Errorf("got %v, want %q", got, want)
			}
		}
	})
}
