// This file opens repositories and manages their format record and passphrase.

package backup

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	copyName = formatName + "-copy" // spare copy of the record, without which an encrypted repository is lost
	nextName = formatName + "-next" // the record of a repository that is being encrypted
)

// Passphrase supplies the passphrase, or the recovery phrase, of an encrypted repository.
type Passphrase struct {
	Text  string // given in advance; may be empty
	Saved []byte // the bytes in which PassphraseIn has found Text, or nil
	// Ask prompts the user for a repository's passphrase. It is nil in non-interactive use.
	Ask func(ctx context.Context, repo string) (string, error)
}

// Get returns p if it was given in advance, or else asks for the passphrase of repo.
func (p *Passphrase) Get(ctx context.Context, repo string) (*Passphrase, error) {
	switch {
	case p != nil && p.Text != "":
		return p, nil
	case p != nil && p.Ask != nil:
		typed, err := p.Ask(ctx, repo)
		return &Passphrase{Text: typed}, err
	}
	return nil, status.Errorf(status.Permission, "%s is encrypted and no passphrase was given: set CAIRN_PASSPHRASE or use --passphrase-file", repo)
}

// Open opens a repository. If create is set, an empty bucket becomes an unencrypted repository,
// unless a passphrase is given: an attacker who controls the storage could otherwise cause the next
// backup to be written unencrypted.
func Open(ctx context.Context, b Bucket, create bool, p *Passphrase) (*Repo, error) {
	rec, err := findRecord(ctx, b)
	given := p != nil && p.Text != ""
	kind := status.Of(err)
	rec, err = orHidden(ctx, b, rec, err)
	if given && (kind == status.Corrupt || kind == status.NotFound) && isRecovery(p.Text) {
		if r, lostErr := openWithoutRecord(ctx, b, p.Text, cmp.Or(err, error(kind))); lostErr == nil || err != nil {
			return r, lostErr
		}
	}
	if status.Of(err) == status.NotFound {
		if !create {
			return nil, status.Errorf(status.NotFound, "there are no backups in %s: create one with `cairn backup create VOLUME %s`", b, ids.ShellWord(b.String()))
		}
		if given {
			return nil, cmp.Or(checkEmpty(ctx, b), status.Errorf(status.NotFound, "%s is empty: run `cairn repo encrypt %s` to create an encrypted repository and print its recovery phrase", b, ids.ShellWord(b.String())))
		}
		r, initErr := Init(ctx, b, InitOptions{})
		if status.Of(initErr) != status.Exists {
			return r, initErr
		}
		if rec, err = findRecord(ctx, b); status.Of(err) == status.NotFound { // or another command was faster
			err = initErr
		}
	}
	if err != nil {
		return nil, err
	}
	return openRecord(ctx, b, rec, p)
}

func openRecord(ctx context.Context, b Bucket, rec *record, p *Passphrase) (*Repo, error) {
	switch {
	case !rec.encrypted() && p != nil && p.Text != "":
		return nil, status.Errorf(status.Permission, "%s is not encrypted, but a passphrase was given: if it used to be encrypted, it has been tampered "+
			"with; otherwise encrypt it with `cairn repo encrypt %s`", b, ids.ShellWord(b.String()))
	case !rec.encrypted():
		return newRepo(b, rec, key{}), nil
	}
	p, err := p.Get(ctx, b.String())
	if err != nil {
		return nil, err
	}
	k, err := rec.open(b.String(), p)
	if err != nil {
		return nil, err
	}
	return newRepo(b, rec, k), nil
}

// newRepo returns the repository that a record describes. k is its key, if it is encrypted.
func newRepo(b Bucket, rec *record, k key) *Repo {
	if rec.encrypted() {
		b = newEncryptedBucket(b, k)
	}
	return &Repo{b: b, rec: *rec, unwritten: new(sync.Map)}
}

// openWithoutRecord opens an encrypted repository whose format record is unreadable. This works
// because the recovery phrase is the master key. SetPassphrase recreates the record.
func openWithoutRecord(ctx context.Context, b Bucket, recovery string, why error) (*Repo, error) {
	k, err := parseRecovery(recovery)
	if err != nil {
		return nil, err
	}
	rec := &record{Version: encryptedVersion, Argon2: &argon{}, Check: k.derive("check")}
	r := newRepo(b, rec, k)
	l, err := r.Summaries(ctx, "", nil)
	if err != nil || len(l.all()) == 0 { // the key does not match the contents
		return nil, why
	}
	if slices.ContainsFunc(l.all(), (*Index).packed) {
		rec.upgrade(packedFormat)
	} else if slices.ContainsFunc(l.all(), func(x *Index) bool { return x.Attempt > 0 }) {
		rec.upgrade(attemptFormat)
	}
	r = newRepo(b, rec, k)
	r.lost = true
	return r, nil
}

// checkRecord fails if the repository has vanished, or has been encrypted, upgraded or made immutable
// since it was opened.
func (r *Repo) checkRecord(ctx context.Context) error {
	if r.rec.Version == 0 || r.lost || r.versioned() {
		return nil
	}
	rec, err := readRecord(ctx, r.raw(), formatName)
	how := ""
	switch {
	case status.Of(err) == status.NotFound:
		return errVanished(r.b)
	case err != nil:
		return err
	case rec.encrypted() && !r.Encrypted():
		how = "encrypted"
	case rec.Version != r.rec.Version && r.known: // a task's next attempt uses the new format
		return outside(Unreachable, status.Errorf(status.Unavailable, "%s was upgraded in the meantime: try again", r.b))
	case rec.Version != r.rec.Version:
		how = "upgraded"
	case rec.ID != r.rec.ID && (r.known || r.Encrypted()): // two first backups at once each write a record
		how = "replaced with another repository"
	case rec.LockSeconds != r.rec.LockSeconds:
		how = "made immutable"
	default:
		return nil
	}
	return status.Errorf(status.Conflict, "%s was %s in the meantime: run the command again", r.b, how)
}

func errVanished(b Bucket) error {
	return outside(Missing, status.Errorf(status.Unavailable, "%s no longer holds the backup repository: if it is a disk or a share, mount it", b))
}

func newKey() (k key) {
	rand.Read(k[:]) // never fails
	return k
}

// checkEmpty fails if the bucket contains anything but system files.
func checkEmpty(ctx context.Context, b Bucket) error {
	some := errors.New("not empty")
	err := b.List(ctx, "", func(name string) error {
		if isSystemFile(name) || isProbe(name) {
			return nil
		}
		return some
	})
	if errors.Is(err, some) {
		return status.Errorf(status.Exists, "%s is not empty and is not a backup repository: use an empty location or an existing repository", b)
	}
	return err
}

// readRecord reads a repository's format record.
func readRecord(ctx context.Context, b Bucket, name string) (*record, error) {
	raw, err := b.Get(ctx, name)
	var rec *record
	if err == nil {
		rec, err = decodeRecord(fmt.Sprintf("%s/%s", b, name), raw)
	}
	kind := status.Of(err)
	if name == formatName && (kind == status.Corrupt || kind == status.NotFound || err == nil && !rec.encrypted()) {
		has, herr := b.Has(ctx, copyName) // only an encrypted repository has one
		if herr != nil {
			return nil, herr
		}
		if has {
			return nil, status.Errorf(status.Corrupt, "%s/%s is missing or has been altered: replace it with its copy, %s", b, name, copyName)
		}
	}
	return rec, err
}

// checkCopy verifies the spare copy of the format record, so that damage is found before the copy
// is needed.
func (r *Repo) checkCopy(ctx context.Context) error {
	s, ok := r.b.(*encryptedBucket)
	if !ok || r.versioned() { // the storage keeps the record's earlier versions
		return nil
	}
	_, err := readRecord(ctx, s.Bucket, copyName)
	if status.Of(err) == status.NotFound { // normal during a conversion
		return nil
	}
	if err != nil {
		err = fmt.Errorf("%w; run `cairn repo passphrase %s` to rewrite it", err, ids.ShellWord(r.b.String()))
	}
	return err
}

func (rec *record) put(ctx context.Context, b Bucket, name string) error {
	raw, err := rec.encode()
	if err != nil {
		return err
	}
	return b.Put(ctx, name, raw)
}

// String returns the repository's location for use in messages.
func (r *Repo) String() string { return r.b.String() }

// Encrypted reports whether the repository is encrypted.
func (r *Repo) Encrypted() bool { _, ok := r.b.(*encryptedBucket); return ok }

// Endpoint returns the URL of the repository's S3 service, or "" for a directory.
func (r *Repo) Endpoint() string { return EndpointOf(r.raw()) }

// EndpointOf returns the URL of a bucket's S3 service, or "".
func EndpointOf(b Bucket) string {
	if s, ok := b.(interface{ Endpoint() string }); ok {
		return s.Endpoint()
	}
	return ""
}

// key returns the encrypting bucket, which holds the keys. It fails for an unencrypted repository.
func (r *Repo) key() (*encryptedBucket, error) {
	if s, ok := r.b.(*encryptedBucket); ok {
		return s, nil
	}
	return nil, status.Errorf(status.Conflict, "%s is not encrypted: encrypt it with `cairn repo encrypt %s`", r.b, ids.ShellWord(r.b.String()))
}

// Recovery returns the recovery phrase, which opens the repository regardless of later passphrase
// changes.
func (r *Repo) Recovery() (string, error) {
	s, err := r.key()
	if err != nil {
		return "", err
	}
	return s.recovery(), nil
}

// SetPassphrase replaces the passphrase. Only the format record and its copy change.
func (r *Repo) SetPassphrase(ctx context.Context, text string) error {
	s, err := r.key()
	if err != nil {
		return err
	}
	rec, err := newRecord(s.key, text)
	if err != nil {
		return err
	}
	if r.Format() >= attemptFormat {
		rec.upgrade(r.Format())
		rec.LockSeconds = r.rec.LockSeconds
	}
	if err := r.checkRecord(ctx); err != nil {
		return err
	}
	if err := rec.put(ctx, s.Bucket, formatName); err != nil {
		return err
	}
	r.rec = *rec
	return rec.put(ctx, s.Bucket, copyName)
}
