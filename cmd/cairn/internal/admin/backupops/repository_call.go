// This file sends an operation to a backup repository: directly if this process has opened it, and
// otherwise through one of the hosts that it is registered with.

package backupops

import (
	"cmp"
	"context"
	"encoding/gob"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"time"

	"google.golang.org/grpc"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// RepoRef is the repository that a request names: either a registered one, or one that this
// process has opened. For the latter the Session need not be connected to a cluster.
type RepoRef struct {
	*admin.Session
	Name string
	Repo *backup.Repo
	AsOf time.Time // if set, a registered repository is read as it was then

	choseAgain bool // see chooseAgain
}

// String returns the repository as the user would write it.
func (r RepoRef) String() string {
	if r.Repo != nil {
		return r.Repo.String()
	}
	return r.Name
}

// RepoAccess is the right that an operation needs. Each includes the ones before it, and has its
// own call in pb.HostControl.
type RepoAccess int

// The rights.
const (
	RepoList RepoAccess = iota
	RepoUse
	RepoSetUp
)

// repoOperation is an operation on a repository that needs no cluster.
type repoOperation struct {
	needs RepoAccess
	run   func(ctx context.Context, c *repoCall) (result any, err error)
}

// repoCall is what an operation works with. Its Session only reports messages and progress.
type repoCall struct {
	*admin.Session
	repo      *backup.Repo   // nil for the operations that need RepoSetUp
	row       *pb.Repository // with its secrets; nil unless it is registered
	owner     repoOwner
	name      string // of the repository, for messages
	limited   bool   // the caller is known not to be an administrator
	arguments []byte
	data      io.WriterAt // receives bulk data; safe for concurrent use

	// Only on a host:
	input   io.Reader // what the caller sends after its call
	output  *frameWriter
	hostDir string
}

// Arguments decodes the operation's arguments into v.
func (c *repoCall) Arguments(v any) error {
	if err := json.Unmarshal(c.arguments, v); err != nil {
		return status.Errorf(status.Invalid, "cannot read the request for repository %s: %w", c.name, err)
	}
	return nil
}

// repoRequest is the content of pb.RepositoryCall.arguments.
type repoRequest struct {
	AsOf      time.Time       `json:"asOf,omitzero"`
	Arguments json.RawMessage `json:"arguments"`
}

// repoFrame is one message in the output of an operation on a host. The output is a gob stream of
// them, and is complete only if the last one has Ended set.
type repoFrame struct {
	Say string

	Bar      string // starts a progress display of Total bytes
	Total    int64
	Add      int64
	Finished bool

	Offset int64
	Data   []byte

	Attached *backupLayout
	Read     *readReply

	Ended  bool
	Result []byte // JSON
	Kind   status.Kind
	Error  string
}

// repoSink receives the bulk data of an operation. It is nil, a *remoteBackup or an io.WriterAt that reads as zeros.
type repoSink any

// Ask runs the operation op, a key of repoOperations, and decodes its result into result.
func (r RepoRef) Ask(ctx context.Context, op string, arguments, result any) error {
	return r.ask(ctx, op, arguments, nil, result)
}

func (r RepoRef) ask(ctx context.Context, op string, arguments any, data io.WriterAt, result any) error {
	if r.Repo == nil {
		return r.askAnyHost(ctx, op, arguments, data, result)
	}
	args, err := json.Marshal(arguments)
	if err != nil {
		return err
	}
	out, err := repoOperations()[op].run(ctx, &repoCall{Session: r.Session, repo: r.Repo, name: r.String(), arguments: args, data: data})
	if err != nil {
		return err
	}
	raw, err := json.Marshal(out)
	return cmp.Or(err, json.Unmarshal(raw, result))
}

// askAnyHost tries the repository's hosts in turn, until one can reach it.
func (r RepoRef) askAnyHost(ctx context.Context, op string, arguments any, data repoSink, result any) error {
	row, err := Repositories(r.Session).get(ctx, r.Name)
	if err != nil {
		return err
	}
	hosts, err := Repositories(r.Session).hostsUp(ctx, row)
	if err != nil {
		return err
	}
	lacksKey := func(h *pb.Host) bool { return row.WrappedBy != "" && h.Wraps[row.WrappedBy] == "" }
	if able := slices.DeleteFunc(slices.Clone(hosts), lacksKey); len(able) > 0 { // otherwise a host's refusal names the key
		hosts = able
	}
	var first error
	for _, h := range hosts {
		err := r.askThrough(ctx, h, op, arguments, data, result)
		if k := status.Of(err); k != status.Unavailable && k != status.Unsupported || ctx.Err() != nil {
			return err
		}
		first = cmp.Or(first, err)
	}
	return first
}

// hostsUp returns those of a repository's hosts that are up, with the ones in service first.
func (s RepositoryService) hostsUp(ctx context.Context, row *pb.Repository) ([]*pb.Host, error) {
	all, err := s.Meta.Hosts(ctx)
	if err != nil {
		return nil, err
	}
	var first, last []*pb.Host
	serving := volumeops.InService(all)
	for _, h := range all {
		switch {
		case !h.Up || !slices.Contains(row.Hosts, h.Host.Name):
		case slices.Contains(serving, h.Host.Name) && !slices.Contains(h.Host.WrongKeys, row.WrappedBy):
			first = append(first, h.Host)
		default:
			last = append(last, h.Host)
		}
	}
	if len(first)+len(last) == 0 {
		return nil, status.Errorf(status.Unavailable, "none of the hosts of repository %s is up: check them with `cairn host ls`, or name others with `cairn repo set %[1]s --hosts`", row.Name)
	}
	return append(first, last...), nil
}

// askThrough lets a host have the repository's secrets for a short time, and runs an operation there.
func (r RepoRef) askThrough(ctx context.Context, h *pb.Host, op string, arguments any, data repoSink, result any) error {
	if _, err := r.Meta.Query(ctx, repositoryQuery(&pb.RepositoryQuery{Name: r.Name, ForHost: h.Name})); err != nil {
		return err
	}
	return r.askHost(ctx, h, op, arguments, data, result)
}

// repoOpenWait is how long a host may take to open a repository, before the next one is asked.
const repoOpenWait = 20 * time.Second

// askHost runs an operation on one host.
func (r RepoRef) askHost(ctx context.Context, h *pb.Host, op string, arguments any, data repoSink, result any) (err error) {
	call := &pb.RepositoryCall{Repository: r.Name, Operation: op}
	args, err := json.Marshal(arguments)
	if err == nil {
		call.Arguments, err = json.Marshal(repoRequest{r.AsOf, args})
	}
	if err != nil {
		return err
	}
	conn, err := r.Meta.DialHost(h)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, conn.Close()) }()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	errHung := status.Errorf(status.Unavailable, "host %s has not opened the repository within %s: check that its storage responds", h.Name, units.Span(repoOpenWait))
	late := time.AfterFunc(repoOpenWait, func() { cancel(errHung) })
	defer late.Stop()
	open := [...]func(pb.HostControlClient, context.Context, *pb.RepositoryCall, ...grpc.CallOption) (grpc.ServerStreamingClient[pb.RepositoryReply], error){
		RepoList: pb.HostControlClient.ListRepository, RepoUse: pb.HostControlClient.UseRepository, RepoSetUp: pb.HostControlClient.SetUpRepository,
	}[repoOperations()[op].needs]
	if b, ok := data.(*remoteBackup); ok {
		open = b.connect
	}
	var stream grpc.ServerStreamingClient[pb.RepositoryReply]
	next := func(hc pb.HostControlClient, ctx context.Context, call *pb.RepositoryCall, _ ...grpc.CallOption) (_ *pb.RepositoryReply, err error) {
		if stream == nil {
			if stream, err = open(hc, ctx, call); err != nil {
				return nil, err
			}
		}
		defer late.Stop()
		return stream.Recv()
	}
	err = r.readFrames(&replyReader{next: func() (*pb.RepositoryReply, error) { return metaclient.AskHost(ctx, h, conn, next, call) }}, h.Name, data, result)
	if err != nil && errors.Is(context.Cause(ctx), errHung) {
		return errHung
	}
	return err
}

// replyReader joins the output in a host's replies.
type replyReader struct {
	next func() (*pb.RepositoryReply, error)
	rest []byte
}

func (r *replyReader) Read(p []byte) (int, error) {
	for len(r.rest) == 0 {
		rep, err := r.next()
		if err != nil {
			return 0, err
		}
		r.rest = rep.Output
	}
	n := copy(p, r.rest)
	r.rest = r.rest[n:]
	return n, nil
}

// readFrames acts on the output of an operation, and returns the operation's error.
func (r RepoRef) readFrames(from io.Reader, host string, data repoSink, result any) (err error) {
	file, _ := data.(io.WriterAt)
	if f, ok := data.(*os.File); ok { // as a restore in this process would write it
		image := backup.NewImageFile(f)
		defer func() { err = cmp.Or(err, image.Close()) }()
		file = backup.Sparse(image)
	}
	attached, _ := data.(*remoteBackup)
	var bar admin.Progress
	defer func() {
		if bar != nil {
			bar.Finish(context.Canceled)
		}
	}()
	for frames := gob.NewDecoder(from); ; {
		var f repoFrame
		switch err := frames.Decode(&f); {
		case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
			return status.Errorf(status.Unavailable, "host %s did not finish its work on the repository: see the host's log, and run the command again", host)
		case err != nil:
			return err
		case f.Ended && f.Kind == status.Unavailable:
			return status.Errorf(f.Kind, "on host %s: %s", host, f.Error)
		case f.Ended && f.Kind != status.OK:
			return status.New(f.Kind, f.Error)
		case f.Ended:
			return json.Unmarshal(f.Result, result)
		case attached != nil && (f.Attached != nil || f.Read != nil):
			attached.receive(f)
		case f.Data != nil && file != nil:
			if _, err := file.WriteAt(f.Data, f.Offset); err != nil {
				return fmt.Errorf("cannot write the data of the backup: %w", err)
			}
		case f.Say != "":
			r.Say("%s", f.Say)
		case f.Bar != "" && r.Progress != nil:
			bar = r.Progress(f.Bar, f.Total)
		case bar == nil:
		case f.Finished:
			bar.Finish(nil)
			bar = nil
		default:
			bar.Add(f.Add)
		}
	}
}

// ParseAsOf parses the time at which a repository is to be read: in RFC 3339, or a date, which means
// its beginning in UTC. "" yields the zero time.
func ParseAsOf(text string) (time.Time, error) {
	for _, layout := range []string{time.RFC3339, time.DateOnly} {
		if t, err := time.Parse(layout, text); err == nil || text == "" {
			return t, nil
		}
	}
	return time.Time{}, status.Errorf(status.Invalid, "%q is not a valid time: write a date such as 2026-01-02, or a time such as 2026-01-02T15:04:05Z", text)
}
