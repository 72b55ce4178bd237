// Package smtptest runs a mail server for tests. It shares no code with cairn's client.
package smtptest

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"io"
	"log"
	"mime"
	"mime/quotedprintable"
	"net"
	"net/mail"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/emersion/go-sasl"
	"github.com/emersion/go-smtp"
)

// Password is the one that a server with TLS requires of any user.
const Password = "correct horse"

// Unknown is a recipient that every server rejects.
const Unknown = "gone@example.com"

// Greylisted is a recipient that a server defers the first time.
const Greylisted = "new@example.com"

// Mail is a received and decoded message.
type Mail struct {
	To            []string // of the envelope
	Header        mail.Header
	Subject, Body string
}

// Server is a running mail server.
type Server struct {
	Addr string
	CA   string       // its certificate, in PEM
	Busy atomic.Bool  // it refuses all mail
	Hold sync.RWMutex // while it is locked, mail is received but not confirmed

	OAuth atomic.Bool // it offers no authentication by password

	deferred atomic.Bool
	mu       sync.Mutex // guards mails
	mails    []Mail
}

// Certificate returns a self-signed certificate for 127.0.0.1 and further addresses, and its key, in PEM.
func Certificate(t *testing.T, validFor time.Duration, more ...net.IP) (cert, key []byte) {
	public, private, keyErr := ed25519.GenerateKey(nil)
	template := &x509.Certificate{NotAfter: time.Now().Add(validFor), IPAddresses: append([]net.IP{{127, 0, 0, 1}}, more...)}
	cert, certErr := x509.CreateCertificate(rand.Reader, template, template, public, private)
	key, err := x509.MarshalPKCS8PrivateKey(private)
	if err := errors.Join(keyErr, certErr, err); err != nil {
		t.Fatal(err)
	}
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert}), pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key})
}

// Start runs a server on loopback until the test ends. mode is starttls, tls or none.
func Start(t *testing.T, mode string) *Server {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	return Serve(t, l, mode)
}

// Serve is like Start, with the caller's TCP listener.
func Serve(t *testing.T, l net.Listener, mode string) *Server {
	cert, key := Certificate(t, time.Hour, l.Addr().(*net.TCPAddr).IP)
	pair, err := tls.X509KeyPair(cert, key)
	if err != nil {
		t.Fatal(err)
	}
	s := &Server{Addr: l.Addr().String(), CA: string(cert)}
	srv := smtp.NewServer(smtp.BackendFunc(func(c *smtp.Conn) (smtp.Session, error) {
		if !strings.Contains(c.Hostname(), ".") {
			return nil, &smtp.SMTPError{Code: 504, Message: "need a fully qualified host name"}
		}
		return &session{s: s, admitted: mode == "none"}, nil
	}))
	srv.ErrorLog = log.New(io.Discard, "", 0)
	switch conf := (&tls.Config{Certificates: []tls.Certificate{pair}}); mode {
	case "starttls":
		srv.TLSConfig = conf
	case "tls":
		l = tls.NewListener(l, conf)
	}
	go func() { _ = srv.Serve(l) }() // until it is closed
	t.Cleanup(func() { _, _ = srv.Close(), l.Close() })
	return s
}

// Mails returns all mail so far.
func (s *Server) Mails() []Mail {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.mails)
}

// session implements smtp.AuthSession.
type session struct {
	s        *Server
	admitted bool
	to       []string
}

func (c *session) AuthMechanisms() []string {
	if c.s.OAuth.Load() {
		return []string{"XOAUTH2"}
	}
	return []string{sasl.Plain}
}

func (*session) Logout() error { return nil }
func (c *session) Reset()      { c.to = nil }

func (c *session) Auth(string) (sasl.Server, error) {
	return sasl.NewPlainServer(func(_, _, password string) error {
		if c.admitted = password == Password; !c.admitted {
			return &smtp.SMTPError{Code: 535, Message: "wrong password " + password} // as a careless server might
		}
		return nil
	}), nil
}

func (c *session) Mail(string, *smtp.MailOptions) error {
	if !c.admitted {
		return smtp.ErrAuthRequired
	}
	if c.s.Busy.Load() {
		return errors.New("too busy")
	}
	return nil
}

func (c *session) Rcpt(to string, _ *smtp.RcptOptions) error {
	if to == Unknown {
		return &smtp.SMTPError{Code: 550, Message: "no such user"}
	}
	if to == Greylisted && !c.s.deferred.Swap(true) {
		return &smtp.SMTPError{Code: 451, Message: "try again later"}
	}
	c.to = append(c.to, to)
	return nil
}

func (c *session) Data(r io.Reader) error {
	m, err := mail.ReadMessage(r)
	if err != nil {
		return err
	}
	subject, subjectErr := new(mime.WordDecoder).DecodeHeader(m.Header.Get("Subject"))
	body, err := io.ReadAll(quotedprintable.NewReader(m.Body))
	c.s.mu.Lock()
	c.s.mails = append(c.s.mails, Mail{c.to, m.Header, subject, string(body)})
	c.s.mu.Unlock()
	c.s.Hold.RLock()
	defer c.s.Hold.RUnlock()
	return errors.Join(subjectErr, err)
}
