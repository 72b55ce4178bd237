// This file loads the console's TLS certificate, or generates a self-signed one.

package api

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/hex"
	"encoding/pem"
	"errors"
	"fmt"
	"log/slog"
	"math/big"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
	"github.com/cairnstore/cairn/internal/linux"
)

// ownCert is the file in the node's directory that holds its self-signed certificate and key.
const ownCert = "http.pem"

// ownCertAge is the validity of the self-signed certificate. Browsers reject a longer one.
const ownCertAge = 397 * 24 * time.Hour

// ownCertRenewal is how long before its expiry it is replaced.
const ownCertRenewal = 30 * 24 * time.Hour

// certificate returns the server's TLS configuration. It returns nil for a loopback address without
// a configured certificate, because browsers trust such an address without TLS.
func certificate(cfg *config.MetaNode, log *slog.Logger) (*tls.Config, error) {
	host, _, err := net.SplitHostPort(cfg.HTTP)
	if err != nil {
		return nil, err
	}
	if ip, err := netip.ParseAddr(host); cfg.HTTPCert == "" && (host == "localhost" || err == nil && ip.IsLoopback()) {
		return nil, nil
	}
	cert, key := cfg.HTTPCert, cfg.HTTPKey
	if cert == "" {
		cert = filepath.Join(cfg.Dir, ownCert)
		key = cert
		if err := makeCert(cert, host, cfg.HTTPNames); err != nil {
			return nil, err
		}
	}
	first, err := cfg.KeyPair(cert, key)
	if err != nil {
		return nil, fmt.Errorf("cannot load the console's certificate: %w", err)
	}
	if cfg.HTTPCert == "" {
		sum := sha256.Sum256(first.Certificate[0])
		log.Info("the console uses a self-signed certificate; browsers will ask whether to trust it", "sha256", hex.EncodeToString(sum[:]))
	}
	var renewing sync.Mutex
	return &tls.Config{MinVersion: tls.VersionTLS12, GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) {
		c, err := cfg.KeyPair(cert, key) // it may have been renewed
		if err == nil && cfg.HTTPCert == "" && !isCurrent(c.Leaf) {
			renewing.Lock()
			defer renewing.Unlock()
			if err := makeCert(cert, host, cfg.HTTPNames); err != nil {
				log.Warn("cannot renew the console's self-signed certificate", "err", err)
			}
			c, err = cfg.KeyPair(cert, key)
		}
		if err != nil {
			return &first, nil
		}
		return &c, nil
	}}, nil
}

// isCurrent reports whether a certificate is valid now, and for 30 more days.
func isCurrent(c *x509.Certificate) bool {
	return time.Since(c.NotBefore) >= 0 && time.Until(c.NotAfter) >= ownCertRenewal
}

// makeCert writes a self-signed certificate, unless the existing one is current. It keeps the one that it
// replaces: if the clock was wrong, the certificate that browsers trust returns once it is corrected.
func makeCert(path, host string, names []string) error {
	if c, err := tls.LoadX509KeyPair(path, path); err == nil && isCurrent(c.Leaf) {
		return nil
	} else if err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("%s is damaged: remove it, and the node will generate a new one (%w)", path, err)
	} else if err == nil {
		previous := path + ".old"
		if c, err := tls.LoadX509KeyPair(previous, previous); err == nil && isCurrent(c.Leaf) {
			return linux.Rename(previous, path)
		}
		text, err := os.ReadFile(path)
		if err == nil {
			err = linux.Replace(previous, text)
		}
		if err != nil {
			return err
		}
	}
	priv, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return err
	}
	serial, err := rand.Int(rand.Reader, new(big.Int).Lsh(big.NewInt(1), 120))
	if err != nil {
		return err
	}
	t := &x509.Certificate{SerialNumber: serial, Subject: pkix.Name{CommonName: "cairn console"}, NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(ownCertAge),
		KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}, DNSNames: names}
	if h, err := os.Hostname(); err == nil {
		t.DNSNames = append(t.DNSNames, h)
	}
	if ip := net.ParseIP(host); ip != nil {
		t.IPAddresses = []net.IP{ip}
	} else if host != "" {
		t.DNSNames = append(t.DNSNames, host)
	}
	der, err := x509.CreateCertificate(rand.Reader, t, t, priv.Public(), priv)
	if err != nil {
		return err
	}
	b, err := x509.MarshalPKCS8PrivateKey(priv)
	if err != nil {
		return err
	}
	text := append(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}), pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: b})...)
	return linux.Replace(path, text) // creates it with mode 0600
}
