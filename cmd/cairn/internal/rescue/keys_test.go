package rescue

import (
	"crypto/rand"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chunk/vault"
)

func TestUnwrapTriesEachKeyService(t *testing.T) {
	wrapped := (rand.Text() + rand.Text())[:vault.KeyBytes] // new, because the vault caches keys
	keys := Keys{{Unwrap: []string{"false"}}, {Unwrap: []string{"cat"}}}
	for n, says := range []string{`needs the encryption key "kms"`, "false failed"} {
		if _, err := (header{ctx: t.Context(), keys: keys[:n]}).Unwrap("kms", []byte(wrapped)); err == nil || !strings.Contains(err.Error(), says) {
			t.Errorf("with %d services: %v", n, err)
		}
	}
	if got, err := (header{t.Context(), &level{}, keys}).Unwrap("kms", []byte(wrapped)); err != nil || string(got) != wrapped {
		t.Errorf("%q: %v", got, err)
	}
}
