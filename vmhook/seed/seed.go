// Package seed builds the cloud-init seed disk that configures a cloud image.
//
// The disk has the format of cloud-init's NoCloud data source: the label cidata and the files
// user-data, meta-data and network-config. The package knows nothing of VMs or volumes and does no
// I/O.
package seed

import (
	"bytes"
	"strings"
	"unicode"
	"unicode/utf8"

	"golang.org/x/crypto/ssh"

	"github.com/cairnstore/cairn/internal/lazy"
	"github.com/cairnstore/cairn/proto/status"
)

// Limits of a seed.
const (
	userDataMax = 1 << 20
	keysMax     = 256
	keyBytesMax = 8 << 10
	metaDataMax = 3 * keysMax * keyBytesMax
)

// Seed is the configuration that a guest reads at its first boot.
type Seed struct {
	Instance string   // instance ID; the guest is initialised again when it changes
	Hostname string   // the guest's host name
	Keys     []string // lines of authorized_keys, for the image's default user
	Cards    []Card   // none: the image's default network configuration
	UserData []byte   // cloud-config, a script, …; may be empty
}

// Image returns the disk image.
func (s Seed) Image() []byte {
	meta := metaData{Instance: s.Instance, Hostname: s.Hostname, Keys: s.Keys}
	files := []file{{"user-data", userData(s.UserData)}, {"meta-data", meta.encode()}}
	if len(s.Cards) > 0 {
		files = append(files, file{"network-config", networkData(s.Cards)})
	}
	return iso("cidata", files)
}

var hostname = lazy.Regexp(`^[A-Za-z0-9]([-A-Za-z0-9]{0,61}[A-Za-z0-9])?(\.[A-Za-z0-9]([-A-Za-z0-9]{0,61}[A-Za-z0-9])?)*$`)

func validHostname(name string) bool { return len(name) <= 253 && hostname().MatchString(name) }

// Possible validates the seed.
func (s Seed) Possible() error {
	switch {
	case !validHostname(s.Hostname):
		return status.Errorf(status.Invalid, "%q is not a valid host name: use letters, digits and '-', with dots between labels", s.Hostname)
	case len(s.UserData) > userDataMax:
		return status.Errorf(status.TooBig, "the user data has %d bytes, the limit is %d: make it download the rest", len(s.UserData), userDataMax)
	case len(s.Keys) > keysMax:
		return status.Errorf(status.TooBig, "there are %d SSH keys, the limit is %d", len(s.Keys), keysMax)
	}
	for _, key := range s.Keys {
		if len(key) > keyBytesMax {
			return status.Errorf(status.TooBig, "the SSH key %.40q has %d bytes, the limit is %d", key, len(key), keyBytesMax)
		}
	}
	// The other half is for removed keys.
	if meta := (metaData{Keys: s.Keys}).encode(); len(meta) > metaDataMax/2 || countIndicators(meta) > indicatorsMax/2 {
		return status.Errorf(status.TooBig, "the SSH keys exceed %d MiB as YAML, or have more than %d of the characters %s: shorten their options and comments", metaDataMax/2>>20, indicatorsMax/2, indicators)
	}
	return nil
}

// HostnameOf derives a host name from a VM's name.
func HostnameOf(vm string) string {
	return strings.TrimRight(strings.NewReplacer(".", "-", "_", "-").Replace(vm), "-")
}

var keyInComment = lazy.Regexp(`(ssh|ecdsa)-\S+\s+AAAA[A-Za-z0-9+/]{40}`)

// ParseKeys parses public keys in the format of id_ed25519.pub or authorized_keys. In their comments, it
// replaces everything but text.
func ParseKeys(b []byte) (keys []string, err error) {
	if bytes.Contains(b, []byte("PRIVATE KEY-----")) {
		return nil, status.Errorf(status.Invalid, "this is a private key, which must not be shared: use the public key from the .pub file")
	}
	if bytes.Contains(b, []byte("BEGIN SSH2 PUBLIC KEY")) {
		return nil, status.Errorf(status.Invalid, "this public key is in the SSH2 format: convert it with `ssh-keygen -i -f FILE`")
	}
	for line := range strings.Lines(strings.ReplaceAll(string(b), "\r", "\n")) {
		if line = strings.TrimSpace(line); line == "" || line[0] == '#' {
			continue
		}
		_, comment, _, _, err := ssh.ParseAuthorizedKey([]byte(line))
		if err != nil {
			return nil, status.Errorf(status.Invalid, "%.40q is not a valid public SSH key", line)
		}
		if keyInComment().MatchString(comment) {
			return nil, status.Errorf(status.Invalid, "the line %.40q has several SSH keys, of which only the first would work: put each on its own line", line)
		}
		proper := strings.TrimSuffix(line, comment)
		if !utf8.ValidString(proper) {
			return nil, status.Errorf(status.Invalid, "the options of the SSH key %.40q are not UTF-8: save the file in that encoding", line)
		}
		keys = append(keys, proper+strings.Map(textOnly, comment))
	}
	if len(keys) == 0 {
		return nil, status.Errorf(status.Invalid, "it contains no public SSH key")
	}
	return keys, nil
}

// textOnly replaces the characters that YAML forbids, or at which cloud-init would split a line of authorized_keys.
func textOnly(r rune) rune {
	if r != '\t' && unicode.In(r, unicode.Cc, unicode.Zl, unicode.Zp) || forbidden(r) {
		return utf8.RuneError
	}
	return r
}
