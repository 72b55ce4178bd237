// This file stores documents, such as the manifest of a VM, among the backups.

package backup

import (
	"bytes"
	"context"
	"errors"
	"io"
	"strings"

	"github.com/cairnstore/cairn/proto/status"
)

// A document is a backup whose content is not a volume. It has a name that no volume can have, and
// is otherwise found, verified, pinned, locked and expired like any backup.

// The kinds of documents.
const (
	DocumentVM   = "vm"   // the manifest of a VM
	DocumentMeta = "meta" // a backup of a cluster's metadata
)

const kindSeparator = "="

// maxDocumentBytes limits ReadDocument. NewReader and Restore read documents of any size.
const maxDocumentBytes = 1 << 30

// DocumentName returns the value of Index.Volume for a document.
func DocumentName(kind, name string) string { return kind + kindSeparator + name }

func isDocument(volume string) bool { return strings.Contains(volume, kindSeparator) }

// Document returns the kind and the name of a document, or two empty strings for a volume's backup.
func (x *Index) Document() (kind, name string) {
	if kind, name, ok := strings.Cut(x.Volume, kindSeparator); ok {
		return kind, name
	}
	return "", ""
}

// PutDocument stores a document as x, whose Volume comes from DocumentName. It fails unless the
// backups in x.Parts are complete, and locks them for as long as the document.
func (r *Repo) PutDocument(ctx context.Context, x *Index, content []byte) error {
	return r.PutDocumentFrom(ctx, x, bytes.NewReader(content), int64(len(content)), func(int64) {})
}

// PutDocumentFrom is PutDocument for content that is not in memory.
func (r *Repo) PutDocumentFrom(ctx context.Context, x *Index, content io.ReaderAt, size int64, step func(int64)) error {
	if !isDocument(x.Volume) {
		return status.Errorf(status.Invalid, "%q is not a valid name for a document", x.Volume)
	}
	x.SizeBytes = uint64(size)
	all := Dirty{}
	all.Add(0, x.SizeBytes)
	if err := r.Begin(ctx, x); err != nil {
		return err
	}
	return r.Create(ctx, x, nil, all, content, step)
}

// ReadDocument returns the content of a document.
func (r *Repo) ReadDocument(ctx context.Context, x *Index) ([]byte, error) {
	if x.SizeBytes > maxDocumentBytes {
		return nil, status.Errorf(status.TooBig, "%s has %d bytes, which is too large to be read into memory", x.Name(), x.SizeBytes)
	}
	content := make([]byte, x.SizeBytes)
	reader := r.NewReader(ctx, x)
	if _, err := reader.ReadAt(content, 0); err != nil {
		return nil, errors.Join(err, reader.RecordDamage(ctx))
	}
	return content, nil
}

// DocumentOutlines is Outlines for the complete documents of a kind, oldest first and without the damaged ones.
func (r *Repo) DocumentOutlines(ctx context.Context, kind string) ([]*Index, error) {
	l, err := r.scanOutlines(ctx, "", func(f indexFile) bool { return isComplete(f) && strings.HasPrefix(f.volume, DocumentName(kind, "")) }, func(x *Index) { x.Chunks = nil })
	return l.Documents, err
}
