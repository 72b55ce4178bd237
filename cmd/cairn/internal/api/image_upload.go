// This file defines the upload of an image, the only request whose body is not JSON.

package api

import (
	"cmp"
	"context"
	"io"
	"net/http"
	"time"

	"github.com/cairnstore/cairn/chunk/image"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/internal/share"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	uploadRoute = "PUT " + prefix + "/images/{name}"
	uploadIdle  = time.Minute // for which a client may send nothing
)

var uploadLimit = share.Limit{What: "uploads", Total: 16, Each: 2}

// upload is an input that reads the request's body itself. Its request waits until the operation has ended.
type upload interface {
	receive(w http.ResponseWriter, r *http.Request, who *caller) error
}

type imageUpload struct {
	request.Creates

	named
	File     string `json:"-" query:"file" typical:"true" doc:"name of the file, whose suffix gives its format, and which the image records as its source"`
	Format   string `json:"-" query:"format" flag:"format" sample:"qcow2" doc:"format of the image, such as qcow2 or raw.gz; raw imports the bytes unchanged (default: the one that the file's name stands for, or raw)"`
	SHA256   string `json:"-" query:"sha256" flag:"sha256" doc:"expected SHA-256 checksum of the file"`
	Replicas uint32 `json:"-" query:"replicas" flag:"replicas" doc:"number of replicas, 1 to 5; default 3, or as many as there are failure domains"`

	request volumeops.UploadImage `json:"-"`
}

var uploadImage = mutate(http.MethodPut, "/images/{name}", "uploadImage", "Upload a base image",
	[]rpc{commandRPC(&pb.Command_CreateVolume{CreateVolume: &pb.CreateVolume{}}), hostRPC("BorrowVolume")},
	func(in imageUpload) []string {
		in.File = cmp.Or(in.File, "FILE")
		return withFlags[imageUpload]("image import {Name} {File}")(in)
	},
	func(ctx context.Context, s *admin.Session, in imageUpload) (none, error) {
		return none{}, volumeops.Images(s).Upload(ctx, in.request)
	})

func (in *imageUpload) receive(w http.ResponseWriter, r *http.Request, who *caller) (err error) {
	if r.ContentLength <= 0 && r.URL.Query().Get("only") == "" {
		return status.Errorf(status.Invalid, "the body must be the image, with a Content-Length above 0")
	}
	in.request = volumeops.UploadImage{Name: in.Name, File: in.File, Format: in.Format, SizeBytes: r.ContentLength, Replicas: in.Replicas,
		Content: &patientBody{r.Body, http.NewResponseController(w)}, MayConvert: (&op{requires: seeTokens}).allowed(who.peer) == nil}
	if in.SHA256 != "" {
		in.request.SHA256, err = image.ParseSHA256(in.SHA256)
	}
	return err
}

// patientBody is a body that may take any time, as long as it keeps arriving and the login is valid.
type patientBody struct {
	io.Reader
	conn *http.ResponseController
}

// Read implements io.Reader. After the last byte no deadline remains, because a conversion may follow.
func (b *patientBody) Read(p []byte) (int, error) {
	_ = b.conn.SetWriteDeadline(time.Time{}) // a connection without deadlines needs no change
	_ = b.conn.SetReadDeadline(time.Now().Add(uploadIdle))
	defer func() { _ = b.conn.SetReadDeadline(time.Time{}) }()
	return b.Reader.Read(p)
}
