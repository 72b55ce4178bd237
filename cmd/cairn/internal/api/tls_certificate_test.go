package api

import (
	"bytes"
	"crypto/tls"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
)

// On a non-loopback address the console uses TLS, with a certificate that survives restarts.
func TestCertificate(t *testing.T) {
	cfg := &config.MetaNode{HTTP: "192.0.2.1:7103", HTTPNames: []string{"cairn.example"}, Dir: t.TempDir()}
	log := slog.New(slog.DiscardHandler)
	shown := func() []byte {
		conf, err := certificate(cfg, log)
		if err != nil || conf == nil {
			t.Fatalf("no certificate: %v", err)
		}
		c, err := conf.GetCertificate(&tls.ClientHelloInfo{})
		if err != nil {
			t.Fatal(err)
		}
		for _, name := range []string{"192.0.2.1", "cairn.example"} {
			if err := c.Leaf.VerifyHostname(name); err != nil {
				t.Error(err)
			}
		}
		return c.Certificate[0]
	}
	if first := shown(); !bytes.Equal(first, shown()) {
		t.Error("browsers would have to trust another certificate after a restart")
	}
	for _, addr := range []string{"127.0.0.1:7103", "[::1]:7103", "localhost:7103"} {
		if conf, err := certificate(&config.MetaNode{HTTP: addr}, log); conf != nil || err != nil {
			t.Errorf("%s: %v, %v", addr, conf, err)
		}
	}
}

func TestOwnCertificateIsRenewedWithoutRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		conf, err := certificate(&config.MetaNode{HTTP: "192.0.2.1:7103", Dir: t.TempDir()}, slog.New(slog.DiscardHandler))
		if err != nil {
			t.Fatal(err)
		}
		time.Sleep(ownCertAge + time.Hour) // in virtual time
		if c, err := conf.GetCertificate(&tls.ClientHelloInfo{}); err != nil || c.Leaf.NotAfter.Before(time.Now()) {
			t.Errorf("no valid certificate: %v", err)
		}
	})
}

func TestOwnCertificateReturnsWithTheClock(t *testing.T) {
	const year = 365 * 24 * time.Hour
	cfg := &config.MetaNode{HTTP: "192.0.2.1:7103", Dir: t.TempDir()}
	shownAfter := func(d time.Duration) (der []byte) {
		synctest.Test(t, func(t *testing.T) { // each begins at the same virtual time
			time.Sleep(d)
			conf, err := certificate(cfg, slog.New(slog.DiscardHandler))
			if err != nil {
				t.Fatal(err)
			}
			c, err := conf.GetCertificate(&tls.ClientHelloInfo{})
			if err != nil || c.Leaf.NotBefore.After(time.Now()) {
				t.Fatalf("no valid certificate at %v: %v", time.Now(), err)
			}
			der = c.Certificate[0]
		})
		return der
	}
	trusted := shownAfter(5 * year)
	for _, wrong := range []time.Duration{10 * year, 0} {
		if shownAfter(wrong); !bytes.Equal(shownAfter(5*year), trusted) {
			t.Error("browsers would have to trust another certificate after the clock was corrected")
		}
	}
}

func TestCertificateMayHaveAByteOrderMark(t *testing.T) {
	file := filepath.Join(t.TempDir(), "pair.pem")
	made := makeCert(file, "192.0.2.1", nil)
	pair, err := os.ReadFile(file)
	if err := errors.Join(made, err, os.WriteFile(file, append([]byte("\ufeff"), pair...), 0o600)); err != nil {
		t.Fatal(err)
	}
	for _, read := range []func(string) ([]byte, error){nil, os.ReadFile} {
		if _, err := certificate(&config.MetaNode{HTTP: "192.0.2.1:7103", HTTPCert: file, HTTPKey: file, ReadFile: read}, slog.New(slog.DiscardHandler)); err != nil {
			t.Error(err)
		}
	}
}
