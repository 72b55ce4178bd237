// This file encrypts the credentials and the key of a registered repository, so that the metadata
// and its backups hold only ciphertext. Each version has a random key, which a host's vault wraps.

package backupops

import (
	"context"
	"crypto/aes"
	"crypto/cipher"
	"crypto/rand"
	"encoding/json"
	"fmt"

	"github.com/cairnstore/cairn/chunk/vault"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// S3Credentials give access to a bucket.
type S3Credentials struct {
	AccessKey    string `json:"accessKey,omitempty" doc:"S3 access key"`
	SecretKey    string `json:"secretKey,omitempty" doc:"S3 secret key"`
	SessionToken string `json:"sessionToken,omitempty" doc:"S3 session token"`
}

// repoSecrets is the plaintext of pb.RepositorySecrets.sealed.
type repoSecrets struct {
	S3Credentials
	Key []byte `json:"key,omitempty"` // the master key of an encrypted repository
}

// boundTo returns what a repository's secrets are authenticated with. They cannot be decrypted for
// a row that was changed to send them elsewhere, or to turn encryption off.
func boundTo(row *pb.Repository) []byte {
	return fmt.Appendf(nil, "cairn repository secrets 1 %q %q %q %t", row.Url, row.Endpoint, row.Id, row.Encrypted)
}

func secretsCipher(key []byte) (cipher.AEAD, error) {
	block, err := aes.NewCipher(key)
	if err != nil {
		return nil, err
	}
	return cipher.NewGCMWithRandomNonce(block)
}

// sealSecrets stores secrets in row, under the key row.WrappedBy. If there are none, it clears that
// name.
func sealSecrets(ctx context.Context, keys *vault.Vault, row *pb.Repository, secrets repoSecrets) error {
	if secrets.S3Credentials == (S3Credentials{}) && len(secrets.Key) == 0 {
		row.WrappedBy, row.Secrets = "", nil
		return nil
	}
	key := make([]byte, vault.KeyBytes)
	rand.Read(key) // never fails
	wrapped, err := keys.Wrap(ctx, row.WrappedBy, key)
	if err != nil {
		return fmt.Errorf("cannot encrypt the credentials of repository %s: %w", row.Name, err)
	}
	gcm, err := secretsCipher(key)
	if err != nil {
		return err
	}
	plain, err := json.Marshal(secrets)
	row.Secrets = &pb.RepositorySecrets{WrappedKey: wrapped, Sealed: gcm.Seal(nil, nil, plain, boundTo(row))}
	return err
}

// openSecrets decrypts the secrets in row. An error has the kind Unavailable, because another host
// may have the right key.
func openSecrets(ctx context.Context, keys *vault.Vault, row *pb.Repository) (secrets repoSecrets, err error) {
	if row.WrappedBy == "" {
		return secrets, nil
	}
	var gcm cipher.AEAD
	var plain []byte
	key, err := keys.Unwrap(ctx, row.WrappedBy, row.Secrets.GetWrappedKey())
	if err == nil {
		gcm, err = secretsCipher(key)
	}
	if err == nil {
		plain, err = gcm.Open(nil, nil, row.Secrets.GetSealed(), boundTo(row))
	}
	if err == nil {
		err = json.Unmarshal(plain, &secrets)
	}
	if err != nil {
		return secrets, status.Errorf(status.Unavailable, "cannot decrypt the credentials of repository %s (%v); if key %s is lost, enter them again with `cairn repo set %[1]s --url %[4]s`",
			row.Name, err, row.WrappedBy, ids.ShellWord(row.Url))
	}
	return secrets, nil
}
