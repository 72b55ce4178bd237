// This file implements the master key, recovery phrase and format record of a repository.

package backup

import (
	"bytes"
	"cmp"
	"crypto/aes"
	"crypto/cipher"
	"crypto/hkdf"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"strings"
	"unicode"

	"golang.org/x/crypto/argon2"

	"github.com/cairnstore/cairn/proto/status"
)

// key is the master key of an encrypted repository. It is random, and all other keys are derived
// from it.
type key [16]byte

// derive returns a 256-bit subkey for one purpose.
func (k key) derive(purpose string) []byte {
	out, err := hkdf.Key(sha256.New, k[:], nil, "cairn backup: "+purpose, sha256.Size)
	if err != nil {
		panic(err) // only for an invalid length
	}
	return out
}

func mac(key, data []byte) []byte {
	h := hmac.New(sha256.New, key)
	h.Write(data)
	return h.Sum(nil)
}

func newGCM(key []byte) cipher.AEAD {
	block, err := aes.NewCipher(key)
	if err != nil {
		panic(err) // only for an invalid key length
	}
	gcm, err := cipher.NewGCM(block)
	if err != nil {
		panic(err)
	}
	return gcm
}

// recovery formats the key as a recovery phrase: eight groups of six digits. A group is 16 bits of
// the key times 11, plus the group's position. This detects and locates a wrong digit, two swapped
// adjacent digits, and a misplaced group.
func (k key) recovery() string {
	groups := make([]string, len(k)/2)
	for i := range groups {
		groups[i] = fmt.Sprintf("%06d", 11*int(binary.BigEndian.Uint16(k[2*i:]))+i+1)
	}
	return strings.Join(groups, "-")
}

// isRecovery distinguishes a recovery phrase, possibly mistyped, from a passphrase.
func isRecovery(text string) bool {
	digits := strings.Map(onlyDigits, text)
	return len(digits) >= 40 && !strings.ContainsFunc(text, unicode.IsLetter)
}

func onlyDigits(r rune) rune {
	if '0' <= r && r <= '9' {
		return r
	}
	return -1
}

func parseRecovery(text string) (k key, err error) {
	digits := strings.Map(onlyDigits, text)
	if len(digits) != 3*len(k) {
		return k, status.Errorf(status.Permission, "the recovery phrase has %d digits instead of %d: type it again", len(digits), 3*len(k))
	}
	for i := range len(k) / 2 {
		n := 0
		for _, d := range digits[6*i : 6*i+6] {
			n = 10*n + int(d-'0')
		}
		if n -= i + 1; n < 0 || n%11 != 0 || n/11 > 0xffff {
			return k, status.Errorf(status.Permission, "group %d of the recovery phrase, %s, is mistyped: compare it with your printed copy", i+1, digits[6*i:6*i+6])
		}
		binary.BigEndian.PutUint16(k[2*i:], uint16(n/11))
	}
	return k, nil
}

// record is the repository's format record, the object cairn-backup. Version 1 omits the optional
// fields.
type record struct {
	Format  string `json:"format"`
	Version int    `json:"version"`
	Argon2  *argon `json:"argon2id,omitempty"` // derives a key from the passphrase
	Key     []byte `json:"key,omitempty"`      // master key, encrypted with the derived key
	Check   []byte `json:"check,omitempty"`    // derived from the master key; detects a wrong key

	ID          string `json:"id,omitempty"`          // from format 3 on
	LockSeconds int64  `json:"lockSeconds,omitempty"` // how long backups are immutable

	first      *record // in an immutable repository: the oldest version, which cannot be forged
	formerLock int64   // and the LockSeconds of an earlier version, if they differ
	lockDoubt  string  // why no backup may rely on LockSeconds, and what to do; empty if it may
	hidden     error   // why the repository can only be read as of a time
}

func (rec *record) encrypted() bool {
	return rec.Version == encryptedVersion || rec.Version >= attemptFormat && rec.Argon2 != nil
}

// upgrade turns the record into one of format 3 or 4. The ID of an encrypted repository follows from its
// key, so that a lost record can be recreated.
func (rec *record) upgrade(format int) {
	id := make([]byte, 16)
	rand.Read(id) // never fails
	if rec.encrypted() {
		id = mac(rec.Check, []byte("id"))[:16]
	} else {
		rec.Argon2, rec.Key, rec.Check = nil, nil, nil
	}
	rec.Version, rec.ID = format, cmp.Or(rec.ID, hex.EncodeToString(id))
}

type argon struct {
	Salt      []byte `json:"salt"`
	Passes    uint32 `json:"passes"`
	MemoryKiB uint32 `json:"memoryKiB"`
	Threads   uint8  `json:"threads"`
}

var (
	argonCost = argon{Passes: 3, MemoryKiB: 64 << 10, Threads: 4} // second recommended option of RFC 9106
	argonMax  = argon{Passes: 64, MemoryKiB: 1 << 20}             // highest cost that a reader accepts
)

func (a *argon) key(text string) []byte {
	return argon2.IDKey([]byte(text), a.Salt, a.Passes, a.MemoryKiB, a.Threads, 32)
}

// newRecord returns a format record that protects k with a passphrase.
func newRecord(k key, text string) (*record, error) {
	if text = canonical(text); text == "" {
		return nil, status.Errorf(status.Invalid, "the passphrase is empty: choose one")
	}
	if isRecovery(text) {
		return nil, status.Errorf(status.Invalid, "a passphrase with this many digits would be mistaken for a recovery phrase: choose another one")
	}
	a := argonCost
	a.Salt = make([]byte, 16)
	rand.Read(a.Salt) // never fails
	gcm := newGCM(a.key(text))
	return &record{Format: formatName, Version: encryptedVersion, Argon2: &a, Key: gcm.Seal(nil, make([]byte, gcm.NonceSize()), k[:], nil), Check: k.derive("check")}, nil
}

// open returns the master key, given the passphrase or the recovery phrase. where names the
// repository or file in errors.
func (rec *record) open(where string, p *Passphrase) (k key, err error) {
	if rec.Argon2 == nil {
		return k, status.Errorf(status.Corrupt, "%s is damaged: its key parameters are missing", where)
	}
	if isRecovery(p.Text) {
		if k, err = parseRecovery(p.Text); err == nil && !hmac.Equal(k.derive("check"), rec.Check) {
			err = status.Errorf(status.Permission, "wrong recovery phrase for %s", where)
		}
		return k, err
	}
	if k, ok := rec.unlock(p); ok {
		return k, nil
	}
	hint := ""
	if p.Text != strings.TrimSpace(p.Text) {
		hint = ": it begins or ends with blanks, which count as part of it, so remove them unless it was set that way"
	} else if _, ok := rec.unlock(&Passphrase{Text: p.Text + " "}); ok {
		hint = ": it was set with a space at its end, so add one"
	} else if _, ok := rec.unlock(&Passphrase{Text: p.Text + "\t"}); ok {
		hint = ": it was set with a tab at its end, so add one"
	}
	return k, status.Errorf(status.Permission, "wrong passphrase for %s%s; you can also use the recovery phrase", where, hint)
}

// unlock returns the master key if p is the passphrase.
func (rec *record) unlock(p *Passphrase) (k key, ok bool) {
	for ; rec != nil && rec.Argon2 != nil; rec = rec.first {
		for _, form := range p.forms() {
			gcm := newGCM(rec.Argon2.key(form))
			plain, err := gcm.Open(nil, make([]byte, gcm.NonceSize()), rec.Key, nil)
			if err == nil && len(plain) == len(k) && hmac.Equal(key(plain).derive("check"), rec.Check) {
				return key(plain), true
			}
		}
	}
	return k, false
}

// sumField is the last field of a record from version 2 on. It holds the SHA-256 of the preceding
// bytes, so that a damaged record is not mistaken for a wrong passphrase.
const sumField = `,"sha256":"`

func (rec *record) encode() ([]byte, error) {
	raw, err := json.Marshal(rec)
	if err == nil && rec.Version != Version {
		raw = bytes.TrimSuffix(raw, []byte("}"))
		raw = append(raw, sumField+plainName(raw)+`"}`...)
	}
	return append(raw, '\n'), err
}

// decodeRecord parses the output of encode. name identifies the object in errors.
func decodeRecord(name string, raw []byte) (*record, error) {
	rec := &record{}
	body, sum, summed := bytes.Cut(raw, []byte(sumField))
	if summed && string(sum) != plainName(body)+"\"}\n" {
		return nil, status.Errorf(status.Corrupt, "%s is damaged: checksum mismatch", name)
	}
	if err := json.Unmarshal(raw, rec); err != nil || rec.Format != formatName {
		return nil, status.Errorf(status.Corrupt, "%s is damaged: it does not name a format", name)
	}
	switch a := rec.Argon2; {
	case rec.Version < Version || rec.Version > CurrentFormat:
		return nil, status.Errorf(status.Unsupported, "%s has format version %d; this cairn supports %d to %d", name, rec.Version, Version, CurrentFormat)
	case rec.Version >= attemptFormat && (!summed || rec.ID == "" || rec.LockSeconds != 0 && rec.LockSeconds < int64(MinLock.Seconds()) || rec.LockSeconds > int64(MaxLock.Seconds())):
		return nil, status.Errorf(status.Corrupt, "%s is damaged: its checksum, ID or lock period is missing or invalid", name)
	case !rec.encrypted():
	case !summed || a == nil || a.Passes == 0 || a.Passes > argonMax.Passes || a.MemoryKiB > argonMax.MemoryKiB || a.Threads == 0:
		return nil, status.Errorf(status.Corrupt, "%s is damaged: its key parameters are missing or invalid", name)
	}
	return rec, nil
}
