// This file is the side of repository_call.go that runs on a host, in a process of its own, so that
// a hung mount cannot affect the host.

package backupops

import (
	"cmp"
	"context"
	"encoding/gob"
	"encoding/json"
	"fmt"
	"io"
	"sync"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/chunk/vault"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// RepositoryJob is what a host passes to the process that runs an operation for it.
type RepositoryJob struct {
	Allowed    RepoAccess  `json:"allowed"` // what the host has authorized the caller for
	Admin      bool        `json:"admin"`   // the caller has that role
	Operation  string      `json:"operation"`
	Request    []byte      `json:"request"`    // pb.RepositoryCall.arguments
	Repository []byte      `json:"repository"` // an encoded pb.Repository with its secrets; may be empty for RepoSetUp
	Keys       []vault.Key `json:"keys"`
	Rate       uint64      `json:"bytesPerSecond"` // the bandwidth limit of the caller's tenant; 0 for none
	HostDir    string      `json:"hostDir"`

	Former FormerTenant `json:"former"` // of the repository's tenant
}

// ServeRepositoryJob reads a RepositoryJob from in, runs it, and writes its output to out. The
// operation's own error is part of that output.
func ServeRepositoryJob(ctx context.Context, in io.Reader, out io.Writer) error {
	var job RepositoryJob
	head := json.NewDecoder(in)
	if err := head.Decode(&job); err != nil {
		return status.Errorf(status.Invalid, "only a host can run this command: %w", err)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	w := &frameWriter{to: gob.NewEncoder(out), failed: cancel}
	result, err := job.run(ctx, io.MultiReader(head.Buffered(), in), w)
	last := repoFrame{Ended: true}
	if err == nil {
		last.Result, err = json.Marshal(result)
	}
	if err != nil {
		last.Kind, last.Error = status.Of(err), err.Error()
	}
	return w.send(last)
}

func (job RepositoryJob) run(ctx context.Context, input io.Reader, w *frameWriter) (any, error) {
	op, known := repoOperations()[job.Operation]
	if !known {
		return nil, status.Errorf(status.Unsupported, "the cairn version on the repository's host does not support the operation %q: upgrade it", job.Operation)
	}
	if op.needs > job.Allowed {
		return nil, status.Errorf(status.Permission, "the operation %q needs more rights than were checked for this call", job.Operation)
	}
	var req repoRequest
	row := &pb.Repository{}
	if err := cmp.Or(json.Unmarshal(job.Request, &req), proto.Unmarshal(job.Repository, row)); err != nil {
		return nil, status.Errorf(status.Invalid, "cannot read the request: %w", err)
	}
	s := &admin.Session{Who: "host", Vault: vault.New(job.Keys), Say: w.say, Progress: w.startProgress}
	c := &repoCall{Session: s, name: row.Name, row: row, limited: !job.Admin, arguments: req.Arguments, data: w, hostDir: job.HostDir}
	c.input, c.output, c.owner = input, w, repoOwner{row.Tenant, job.Former}
	if op.needs < RepoSetUp {
		var err error
		if c.repo, err = openRegistered(ctx, s.Vault, row, req.AsOf); err != nil {
			return nil, err
		}
		c.repo = c.repo.Limited(row.BytesPerSecond).Limited(job.Rate)
	}
	if err := w.send(repoFrame{}); err != nil { // the caller waits only so long for the first frame
		return nil, err
	}
	return op.run(ctx, c)
}

// RepositoryEvent returns the event to log if a call succeeds, or "".
func RepositoryEvent(call *pb.RepositoryCall) string {
	var req repoRequest
	var e expiry
	if call.Operation != "expire" || json.Unmarshal(call.Arguments, &req) != nil || json.Unmarshal(req.Arguments, &e) != nil || len(e.Names) == 0 {
		return ""
	}
	return fmt.Sprintf("repository %s: %s deleted: %s", call.Repository, units.Count(len(e.Names), "backup"), units.Some(e.Names))
}

// RepositoryJobSucceeded reads the output of ServeRepositoryJob.
func RepositoryJobSucceeded(output io.Reader) bool {
	for frames := gob.NewDecoder(output); ; {
		var f repoFrame
		if err := frames.Decode(&f); err != nil || f.Ended {
			return err == nil && f.Error == ""
		}
	}
}

// frameWriter writes the output of an operation. It is safe for concurrent use.
type frameWriter struct {
	failed func() // called when the reader has gone

	mu  sync.Mutex // guards to and err
	to  *gob.Encoder
	err error
}

// send writes a frame. After an error it writes nothing, so that the output lacks its last frame.
func (w *frameWriter) send(f repoFrame) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.err == nil {
		if w.err = w.to.Encode(f); w.err != nil {
			w.failed()
		}
	}
	return w.err
}

// WriteAt implements io.WriterAt.
func (w *frameWriter) WriteAt(p []byte, off int64) (int, error) {
	if err := w.send(repoFrame{Offset: off, Data: p}); err != nil {
		return 0, err
	}
	return len(p), nil
}

func (w *frameWriter) say(format string, args ...any) {
	_ = w.send(repoFrame{Say: fmt.Sprintf(format, args...)}) // the last frame returns the error
}

func (w *frameWriter) startProgress(what string, total int64) admin.Progress {
	_ = w.send(repoFrame{Bar: what, Total: total}) // as in say
	return w
}

// Add implements Progress.
func (w *frameWriter) Add(n int64) { _ = w.send(repoFrame{Add: n}) } // as in say

// Finish implements Progress.
func (w *frameWriter) Finish(err error) {
	if err == nil {
		_ = w.send(repoFrame{Finished: true}) // as in say
	}
}
