// This file identifies clients and loads the server's TLS configuration.

package server

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net"
	"os"
	"sync"
	"time"

	"github.com/cairnstore/cairn/internal/text"
	"github.com/cairnstore/cairn/proto/status"
)

// Access is what a client may do with an export.
type Access uint8

// The access levels.
const (
	AccessNone Access = iota
	AccessRead
	AccessFull
)

// Identity is a client's authenticated identity.
type Identity struct {
	Local bool     // connected over a unix socket, whose mode and owner control access
	Names []string // from a verified client certificate: common name, then DNS, URI and email names
}

// identify returns the identity of a connection's peer.
func identify(nc net.Conn) Identity {
	tc, ok := nc.(*tls.Conn)
	if !ok {
		_, local := nc.LocalAddr().(*net.UnixAddr)
		return Identity{Local: local}
	}
	who := identify(tc.NetConn())
	if chains := tc.ConnectionState().VerifiedChains; len(chains) > 0 {
		who.Names = certificateNames(chains[0][0])
	}
	return who
}

func certificateNames(c *x509.Certificate) []string {
	var names []string
	if c.Subject.CommonName != "" {
		names = append(names, c.Subject.CommonName)
	}
	names = append(names, c.DNSNames...)
	for _, u := range c.URIs {
		names = append(names, u.String())
	}
	return append(names, c.EmailAddresses...)
}

// Files names the PEM files of a TLS server that authenticates clients by certificate.
type Files struct {
	Cert, Key string // the server's certificate with its chain, and its private key
	CA        string // certificate authorities trusted for client certificates
}

// LoadTLS reads f and returns a configuration that requires a client certificate. Changed files are
// reloaded at the next handshake. If the new files are unusable, the old ones stay in effect.
func LoadTLS(f Files) (*tls.Config, error) {
	l := &loader{files: f}
	conf, err := l.load()
	if err != nil {
		return nil, err
	}
	l.conf, l.stamp = conf, l.stamps()
	outer := conf.Clone()
	outer.GetConfigForClient = func(*tls.ClientHelloInfo) (*tls.Config, error) { return l.current(), nil }
	return outer, nil
}

type loader struct {
	files Files

	mu    sync.Mutex // guards the fields below
	conf  *tls.Config
	stamp [3]time.Time // modification times of the files when conf was loaded
}

func (l *loader) load() (*tls.Config, error) {
	certPEM, certErr := text.ReadFile(l.files.Cert)
	keyPEM, keyErr := text.ReadFile(l.files.Key)
	cert, err := tls.X509KeyPair(certPEM, keyPEM)
	if err = cmp.Or(certErr, keyErr, err); err != nil {
		return nil, status.Errorf(status.Invalid, "the TLS certificate %s with key %s cannot be used: %w", l.files.Cert, l.files.Key, err)
	}
	pem, err := text.ReadFile(l.files.CA)
	if err != nil {
		return nil, status.Errorf(status.Invalid, "cannot read the CA certificates for TLS clients: %w", err)
	}
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM(pem) {
		return nil, status.Errorf(status.Invalid, "%s contains no CA certificate", l.files.CA)
	}
	return &tls.Config{Certificates: []tls.Certificate{cert}, ClientCAs: pool, ClientAuth: tls.RequireAndVerifyClientCert, MinVersion: tls.VersionTLS12}, nil
}

// stamps returns the files' modification times, with the zero time for a missing file.
func (l *loader) stamps() (out [3]time.Time) {
	for i, path := range []string{l.files.Cert, l.files.Key, l.files.CA} {
		fi, err := os.Stat(path)
		if err == nil {
			out[i] = fi.ModTime()
		} else if !errors.Is(err, os.ErrNotExist) {
			out[i] = time.Unix(0, 0)
		}
	}
	return out
}

// current returns the configuration, reloaded if the files have changed.
func (l *loader) current() *tls.Config {
	l.mu.Lock()
	defer l.mu.Unlock()
	if now := l.stamps(); now != l.stamp {
		if conf, err := l.load(); err == nil {
			l.conf, l.stamp = conf, now
		} // otherwise the files may be mid-update; retry next time
	}
	return l.conf
}
