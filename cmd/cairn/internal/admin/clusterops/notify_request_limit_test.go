package clusterops

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/internal/text"
)

func TestReadingCertificatesIsProportionalToTheFile(t *testing.T) {
	key := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	der, err := x509.CreateCertificate(rand.Reader, &x509.Certificate{}, &x509.Certificate{}, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	one := string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}))
	testenv.Proportional(t, 200<<10, text.MaxFile, 50, func(size int) func() {
		bundle := strings.Repeat(one, size/len(one))
		return func() {
			if certificatesIn(bundle) != bundle {
				t.Error("certificates are missing")
			}
		}
	})
}
