// This file imports a disk image: as a task if a host can download it, and otherwise in the
// command's own process.

package volumeops

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"slices"

	"github.com/cairnstore/cairn/chunk/copier"
	"github.com/cairnstore/cairn/chunk/image"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	nbdclient "github.com/cairnstore/cairn/nbd/client"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// ImportVolume describes the volume that an import creates.
type ImportVolume struct {
	request.Creates

	Name      string `json:"name" doc:"name"`
	SizeBytes uint64 `json:"sizeBytes,omitempty" flag:"size,size" doc:"size of the volume (default: the size of the image)"`
	Replicas  uint32 `json:"replicas,omitempty" flag:"replicas" doc:"number of replicas, 1 to 5 (default 3; with fewer failure domains, the rest are added when domains become available)"`
	WrappedBy string `json:"encryptedWith,omitempty" flag:"encrypt,joined" doc:"encrypt the volume; the optional value names the [[key]] that wraps its key"`
	Format    string `json:"format,omitempty" flag:"format" doc:"format of the image, such as qcow2 or raw.gz; raw imports the bytes unchanged (default: the one that the file's name stands for, or raw)"`

	AllowTruncated bool `json:"-" flag:"allow-truncated" doc:"accept a piped image that is shorter than its partition table or file system"`
	PlainTemp      bool `json:"-" flag:"plain-temp" doc:"allow unencrypted temporary files of an encrypted volume on any file system"`
}

// Import creates a volume and fills it from a disk image.
func (s VolumeService) Import(ctx context.Context, r ImportVolume, src image.Source) error {
	src.Format, src.TrustEnd = r.Format, r.AllowTruncated
	if !r.PlainTemp && !isPublicURL(src.Path) {
		if src.Confidential = r.WrappedBy != ""; !src.Confidential && s.Meta.ForTenant() {
			own, err := s.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Tenants{Tenants: true}})
			if err != nil {
				return err
			}
			src.Confidential = slices.ContainsFunc(own.Tenants, func(t *pb.Tenant) bool { return t.WrappedBy != "" })
		}
	}
	return s.startImport(ctx, importArgs{Name: r.Name, SizeBytes: r.SizeBytes, Replicas: r.Replicas, Key: r.WrappedBy}, src)
}

// isPublicURL reports whether path is a URL without a secret, which anybody who reaches its server can read.
func isPublicURL(path string) bool {
	u, err := url.Parse(path)
	return err == nil && image.IsHTTP(path) && u.User == nil && u.RawQuery == ""
}

// importArgs are the arguments of an import task.
type importArgs struct {
	Name      string `json:"name"`
	SizeBytes uint64 `json:"sizeBytes,omitempty"`
	Replicas  uint32 `json:"replicas,omitempty"`
	Key       string `json:"key,omitempty"`
	Image     bool   `json:"image,omitempty"` // the volume becomes a base image
	URL       string `json:"url"`
	Format    string `json:"format,omitempty"`
	SHA256    []byte `json:"sha256,omitempty"`
	// Source has the tags that the volume gets when it is complete; see sourceRecord.
	Source map[string]string `json:"source,omitempty"`

	onlyTask bool   // this process must not read the image itself
	from     string // the name of an uploaded file
}

// importCursor is the cursor of stepCopy.
type importCursor struct {
	SHA256 []byte `json:"sha256"` // of the download
	Volume uint64 `json:"volume"` // that the offset refers to
	Offset int64  `json:"offset"`
	// Stream replaces SHA256 and Offset if the image is copied while it is downloaded.
	Stream *image.Position `json:"stream,omitempty"`
}

// The steps of an import, once its image is open.
const (
	stepCopy   = "copy"
	stepFinish = "finish"
)

func (s VolumeService) startImport(ctx context.Context, args importArgs, src image.Source) error {
	if s.IfNotExists() {
		detail, err := sourceDetail(src)
		if err != nil {
			return err
		}
		args.Source = sourceRecord(src.Path, detail, src.SHA256)
		return s.ensureImported(ctx, args, src.Path, func() error { return s.startImport(ctx, args, src) })
	}
	if args.Image {
		if err := s.Unnamed(ctx, args.Name); err != nil {
			return err
		}
	}
	why, err := s.whyImportHere(ctx, args.Name, src)
	if err != nil {
		return err
	}
	if why == "" {
		args.URL, args.Format, args.SHA256 = src.Path, src.Format, src.SHA256
		if why, err = s.importAsTask(ctx, args); why == "" {
			return err
		}
	}
	if args.onlyTask {
		return status.Errorf(status.Invalid, "no host can import this image (%s): run `cairn image import` on a host", why)
	}
	run, err := admin.Tasks(s.Session).Here(why)
	if err != nil {
		return err
	}
	return importSteps(ctx, run, args, src)
}

// whyImportHere returns why an import cannot be a task, or "".
func (s VolumeService) whyImportHere(ctx context.Context, name string, src image.Source) (string, error) {
	u, err := url.Parse(src.Path)
	switch {
	case err != nil || !src.Web || !image.IsHTTP(src.Path):
		return "only this command can read the image", nil
	case !isPublicURL(src.Path):
		return "the URL may contain a secret, which the cluster would store", nil
	}
	if v, _ := s.Meta.Volume(ctx, PartName(name, 1)); v.GetTags()[PartOf] == name && v.Owner == "" { // a task could not replace it
		return "an earlier import has left volume " + v.Name, nil
	}
	if addr, _ := netip.ParseAddr(u.Hostname()); !addr.IsLoopback() && u.Hostname() != "localhost" {
		return "", nil
	}
	hosts, err := s.Meta.Hosts(ctx)
	if len(LocalHosts(ctx, hosts)) < len(hosts) {
		return "the URL refers to this machine", nil
	}
	return "", err
}

// importAsTask runs an import task. If the command has to do the work instead, it returns why.
func (s VolumeService) importAsTask(ctx context.Context, args importArgs) (why string, err error) {
	spec := admin.TaskSpec{Kind: "import", Arguments: args, Summary: fmt.Sprintf("import %s from %s", args.Name, fileName(args.URL)), Scope: &pb.TaskScope{Creates: true}, Join: true,
		Check: func() error { return s.CheckCanFill(ctx, args.Name, args.Replicas) }}
	if args.Key != "" {
		spec.Scope.Keys = []string{args.Key}
	}
	t, err := admin.Tasks(s.Session).Start(ctx, spec)
	switch status.Of(err) {
	case status.OK:
	case status.Unsupported:
		return admin.NoHostInService, nil
	case status.Permission:
		return "only administrators may have a host download a URL", nil
	default:
		return "", err
	}
	// The host may lack a route, qemu-img, memory or temporary space, which this machine has.
	err = admin.Tasks(s.Session).Follow(ctx, t, nil)
	if k := status.Of(err); k != status.Unavailable && k != status.Unsupported && k != status.NoSpace {
		return "", err
	}
	if t, _ = admin.Tasks(s.Session).Get(ctx, t.Id); t.GetState() != pb.TaskState_TASK_STATE_FAILED || t.GetProgress().GetStep() != "" {
		return "", err
	}
	if args.onlyTask {
		return "", err
	}
	s.Say("task %d failed on host %s, so this command tries itself: %s", t.Id, t.Host, t.Reason)
	return "the host cannot prepare the image", nil
}

func init() { admin.TaskKinds["import"] = runImport }

func runImport(ctx context.Context, run *admin.TaskRun) (any, error) {
	var args importArgs
	if err := run.Arguments(&args); err != nil {
		return nil, err
	}
	if !image.IsHTTP(args.URL) { // never a file of the host
		return nil, status.Errorf(status.Invalid, "%q is not an HTTP or HTTPS URL", args.URL)
	}
	// Its size is unknown, but the bytes show that the task is alive.
	bar := run.Progress("downloading "+fileName(args.URL), 0)
	return nil, importSteps(ctx, run, args, image.Source{Path: args.URL, Web: true, Format: args.Format, SHA256: args.SHA256, Say: run.Say, Busy: bar.Add, KeepFree: image.DaemonKeepsFree, Daemon: true})
}

func importSteps(ctx context.Context, run *admin.TaskRun, args importArgs, src image.Source) error {
	if run.Step() != stepFinish {
		op := CreateVolume{Name: args.Name, SizeBytes: args.SizeBytes, Replicas: args.Replicas, WrappedBy: args.Key}.Proto()
		if err := importImage(ctx, run, op, src); err != nil {
			return err
		}
		if err := Volumes(run.Session).recordSource(ctx, args.Name, args.Source); err != nil || !args.Image {
			return err
		}
		if err := run.Commit(ctx, stepFinish, nil); err != nil {
			return err
		}
	}
	return Images(run.Session).finishImage(ctx, args.Name, cmp.Or(args.from, src.Path))
}

// importImage creates the volume op from an image. If op has no size, the volume is as large as the
// image. If it needs a temporary file, a later attempt downloads it again, and then continues the copy.
func importImage(ctx context.Context, run *admin.TaskRun, op *pb.CreateVolume, src image.Source) (err error) {
	if canStream(op, src) {
		return Volumes(run.Session).importStream(ctx, op, src)
	}
	var at importCursor
	if err := run.Cursor(&at); err != nil {
		return err
	}
	src.NBD = func(ctx context.Context, c net.Conn) (image.Export, error) { return nbdclient.Open(ctx, c, "") }
	var in *image.Stream
	var img *image.Image
	switch {
	case at.Stream != nil:
		in = image.ResumeStream(src, *at.Stream)
	case run.ID() != 0 && at.SHA256 == nil:
		in, img, err = image.OpenStream(ctx, src)
	default:
		img, err = image.Open(ctx, src)
	}
	if image.Interrupted(err) { // the URL has worked, so the task waits for its server
		return err
	}
	if err != nil {
		return run.FailEarly(err)
	}
	if in != nil {
		return importDownload(ctx, run, op, in, at)
	}
	defer func() { err = errors.Join(err, img.Close()) }()
	if at.SHA256 != nil && !bytes.Equal(at.SHA256, img.Downloaded) {
		return image.ErrChanged(src.Path)
	}
	if err := fitImage(op, img.Size); err != nil {
		return err
	}
	at.SHA256 = img.Downloaded
	if err := run.Commit(ctx, stepCopy, at); err != nil {
		return err
	}
	name := op.Name
	return Volumes(run.Session).FillVolume(ctx, op, func(dev *copier.Target, _ bool) error {
		v, err := run.Meta.Volume(ctx, op.Name) // by now the temporary name
		if err != nil {
			return err
		}
		if at.Volume != v.Id {
			at.Volume, at.Offset = v.Id, 0
		}
		bar := run.Progress("importing "+name, img.Size)
		bar.Add(at.Offset)
		job := copyImage(img, dev, bar)
		if run.ID() != 0 { // a command starts over
			job.Start, job.Flush, job.Interval = at.Offset, dev.Flush, admin.CommitInterval
			job.Commit = func(cursor int64) error {
				at.Offset = cursor
				return run.Commit(ctx, stepCopy, at)
			}
		}
		err = job.Run(ctx)
		bar.Finish(err)
		return err
	})
}

// fitImage gives the volume op the size of an image, unless it has one that is large enough.
func fitImage(op *pb.CreateVolume, size int64) error {
	if op.SizeBytes == 0 {
		op.SizeBytes = (uint64(size) + ids.BlockSize - 1) / ids.BlockSize * ids.BlockSize
	}
	if uint64(size) > op.SizeBytes {
		return status.Errorf(status.Invalid, "--size %d is smaller than the image, %d bytes", op.SizeBytes, size)
	}
	return nil
}

// copyImage returns the job that writes an image's data to a new volume.
func copyImage(img *image.Image, dev *copier.Target, bar admin.Progress) copier.Job {
	return copier.Job{
		End: img.Size,
		Next: func(from int64) int64 {
			off := img.Data(from)
			bar.Add(max(0, off-off%copier.Piece-from))
			return off
		},
		Copy: copyPiece(bar, func(buf []byte, off int64) error {
			if n, err := img.ReadAt(buf, off); n < len(buf) {
				return fmt.Errorf("cannot read the image at byte %d: %w", off+int64(n), err)
			}
			return writePiece(FailFastWriter{dev}, buf, off)
		}),
	}
}
