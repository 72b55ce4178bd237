// This file copies key files to a joining host, and authenticates the permits for that.

package vault

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"fmt"

	"github.com/cairnstore/cairn/proto/status"
)

// exportable returns a key that may leave this host. Credentials and key services exist to keep a
// key off the disks, so only plain files qualify.
func (v *Vault) exportable(name string) (*Key, error) {
	k, err := v.key(name)
	if err == nil && k.File == "" {
		return nil, status.Errorf(status.Unsupported, "key %s is in a systemd credential or a key service, and does not leave its host", name)
	}
	return k, err
}

// Export returns the contents of a key's file, followed by those of its old files.
func (v *Vault) Export(name string) (files [][]byte, err error) {
	k, err := v.exportable(name)
	if err != nil {
		return nil, err
	}
	for _, file := range append([]string{k.File}, k.OldFiles...) {
		key, err := (&Key{Name: name, File: file}).read()
		if err != nil {
			return nil, err
		}
		files = append(files, []byte(fileHead+hex.EncodeToString(key)+"\n"))
	}
	return files, nil
}

// permitBytes is the length of a permit's authentication code.
const permitBytes = 16

// PermitMAC returns the authentication code of a permit for the key whose file has this content.
func PermitMAC(file []byte, name, host string, untilUnix int64) []byte {
	mac := hmac.New(sha256.New, file)
	fmt.Fprintf(mac, "cairn key permit 1 %q %q %d", name, host, untilUnix)
	return mac.Sum(nil)[:permitBytes]
}
