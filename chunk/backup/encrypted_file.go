package backup

import (
	"bufio"
	"bytes"
	"context"
	"crypto/cipher"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"io"

	"github.com/cairnstore/cairn/proto/status"
)

// This file implements standalone encrypted files. Reading one needs no repository, only the
// passphrase that the repository had at the time, or its recovery phrase. The layout is:
//
//	the repository's format record, as in cairn-backup; salt (16)
//	parts of 64 KiB, the last one shorter or empty: AES-256-GCM and its tag (16)
//
// The key is derived from the repository's key and the salt. A part's nonce encodes its number and
// whether it is the last, so missing, reordered and truncated parts are detected.
const (
	saltBytes = 16
	partBytes = 64 << 10
	lastPart  = 1 // flag in the last byte of the nonce
)

// parts holds the cipher of a file and the number of parts written or read so far.
type parts struct {
	gcm   cipher.AEAD
	count uint64
}

func newParts(k key, salt []byte) parts { return parts{gcm: newGCM(mac(k.derive("files"), salt))} }

func (p *parts) nonce(last bool) []byte {
	nonce := make([]byte, p.gcm.NonceSize())
	binary.BigEndian.PutUint64(nonce, p.count)
	if p.count++; last {
		nonce[len(nonce)-1] = lastPart
	}
	return nonce
}

// fileEncrypter writes an encrypted file. Close writes the last part.
type fileEncrypter struct {
	parts
	to    io.Writer
	ready []byte // ≤ partBytes
}

// Seal starts a file that is encrypted with the repository's key.
func (r *Repo) Seal(ctx context.Context, to io.Writer) (io.WriteCloser, error) {
	s, err := r.key()
	if err != nil {
		return nil, err
	}
	rec, err := findRecord(ctx, s.Bucket)
	if err != nil {
		return nil, err
	}
	rec.Version, rec.ID, rec.LockSeconds = encryptedVersion, "", 0 // the file's format is the same for all repositories
	head, err := rec.encode()
	if err != nil {
		return nil, err
	}
	salt := make([]byte, saltBytes)
	rand.Read(salt) // never fails
	if _, err := to.Write(append(head, salt...)); err != nil {
		return nil, err
	}
	return &fileEncrypter{newParts(s.key, salt), to, nil}, nil
}

// Write implements io.Writer.
func (s *fileEncrypter) Write(b []byte) (int, error) {
	for rest := b; len(rest) > 0; {
		if len(s.ready) == partBytes {
			if err := s.flush(false); err != nil {
				return 0, err
			}
		}
		n := min(len(rest), partBytes-len(s.ready))
		s.ready, rest = append(s.ready, rest[:n]...), rest[n:]
	}
	return len(b), nil
}

func (s *fileEncrypter) flush(last bool) error {
	_, err := s.to.Write(s.gcm.Seal(nil, s.nonce(last), s.ready, nil))
	s.ready = s.ready[:0]
	return err
}

// Close implements io.Closer. It does not close the underlying writer.
func (s *fileEncrypter) Close() error { return s.flush(true) }

// fileDecrypter reads a file written by fileEncrypter.
type fileDecrypter struct {
	parts
	name  string
	from  *bufio.Reader
	ready []byte
	ended bool
}

const sealedStart = `{"format":"` + formatName + `"`

// IsSealed reports whether a file that starts with these bytes is encrypted with a repository's key.
func IsSealed(start []byte) bool { return bytes.HasPrefix(start, []byte(sealedStart)) }

// OpenFile returns a reader for a file that may be encrypted. name is used in messages. An
// unencrypted file is rejected if a passphrase is given.
func OpenFile(ctx context.Context, name string, in io.Reader, p *Passphrase) (out io.Reader, encrypted bool, err error) {
	from := bufio.NewReaderSize(in, partBytes)
	if start, err := from.Peek(len(sealedStart)); !IsSealed(start) {
		if err != nil && !errors.Is(err, io.EOF) {
			return nil, false, err
		}
		if p != nil && p.Text != "" {
			return nil, false, status.Errorf(status.Permission, "%s is not encrypted, but a passphrase was given: if you expect an unencrypted file, run the command without a passphrase", name)
		}
		return from, false, nil
	}
	rec, err := readHead(name, from)
	if err != nil {
		return nil, true, err
	}
	p, err = p.Get(ctx, name)
	if err != nil {
		return nil, true, err
	}
	k, err := rec.open(name, p)
	if err != nil {
		return nil, true, err
	}
	out, err = newFileDecrypter(name, from, k)
	return out, true, err
}

// Unseal returns a reader that decrypts a file written by Seal.
func (r *Repo) Unseal(name string, in io.Reader) (io.Reader, error) {
	s, err := r.key()
	if err != nil {
		return nil, err
	}
	from := bufio.NewReaderSize(in, partBytes)
	if _, err := readHead(name, from); err != nil {
		return nil, err
	}
	return newFileDecrypter(name, from, s.key)
}

// atEnd reports whether err is the end of the file. Any other error says nothing about its content.
func atEnd(err error) bool { return errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) }

func readHead(name string, from *bufio.Reader) (*record, error) {
	line, err := from.ReadSlice('\n')
	if atEnd(err) || errors.Is(err, bufio.ErrBufferFull) {
		return nil, status.Errorf(status.Corrupt, "%s is damaged: its key parameters are missing", name)
	} else if err != nil {
		return nil, err
	}
	return decodeRecord(name, line)
}

func newFileDecrypter(name string, from *bufio.Reader, k key) (io.Reader, error) {
	salt := make([]byte, saltBytes)
	if _, err := io.ReadFull(from, salt); atEnd(err) {
		return nil, status.Errorf(status.Corrupt, "%s is truncated", name)
	} else if err != nil {
		return nil, err
	}
	return &fileDecrypter{newParts(k, salt), name, from, nil, false}, nil
}

// Read implements io.Reader.
func (o *fileDecrypter) Read(b []byte) (int, error) {
	for len(o.ready) == 0 {
		if o.ended {
			return 0, io.EOF
		}
		part := make([]byte, partBytes+o.gcm.Overhead())
		n, err := io.ReadFull(o.from, part)
		if err == nil {
			_, err = o.from.Peek(1)
		}
		if err != nil && !atEnd(err) {
			return 0, err
		}
		o.ended = err != nil
		if o.ready, err = o.gcm.Open(part[:0], o.nonce(o.ended), part[:n], nil); err != nil {
			return 0, status.Errorf(status.Corrupt, "%s is damaged or truncated in part %d: use another copy", o.name, o.count)
		}
	}
	n := copy(b, o.ready)
	o.ready = o.ready[n:]
	return n, nil
}
