// This file holds the dialogue with a mail server.

package notifier

import (
	"context"
	"crypto/sha256"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	netmail "net/mail"
	"net/netip"
	"net/textproto"
	"os"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/wneessen/go-mail"
	"github.com/wneessen/go-mail/smtp"
	"golang.org/x/net/idna"

	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/notify"
	"github.com/cairnstore/cairn/internal/lazy"
	"github.com/cairnstore/cairn/proto/pb"
)

const (
	quitWait    = 2 * time.Second
	badPassword = 535 // a reply code
)

var errUnconfirmed = errors.New("the server did not confirm the message")

// sendMail calls allow to set the time after which ctx ends.
func sendMail(ctx context.Context, t *pb.NotifyTarget, s secrets, conf *tls.Config, m notify.Message, allow func(time.Duration) bool) error {
	msg := mail.NewMsg(mail.WithNoDefaultUserAgent())
	msg.Subject(m.Subject())
	msg.SetGenHeader("Auto-Submitted", "auto-generated")
	msg.SetBodyString(mail.TypeTextPlain, m.Body())
	from, err := addressOf(t.From)
	if err != nil {
		return err
	}
	msg.FromMailAddress(from)
	if m.ID != "" {
		msg.SetMessageIDWithValue(fmt.Sprintf("%.16x@%s", sha256.Sum256(fmt.Appendln(nil, m.Cluster, t.Id, m.ID)), from.Address[strings.LastIndex(from.Address, "@")+1:]))
	}
	to := slices.DeleteFunc(slices.Clone(t.To), func(to string) bool { return m.Only != nil && !slices.Contains(m.Only, to) })
	if len(to) == 0 {
		return nil // the deferred recipients have been removed
	}
	c, err := openSMTP(ctx, t, s, conf)
	if err != nil {
		return err
	}
	accepted, missed, err := sendEnvelope(c, from, to)
	switch {
	case err != nil:
		return err
	case len(accepted) == 0 && m.Only != nil:
		return missed
	case len(accepted) == 0:
		return fmt.Errorf("the server rejected all recipients: %s", strings.TrimPrefix(missed.Text, exceptFor))
	}
	msg.ToMailAddress(accepted...)
	data, err := c.Data()
	if err == nil {
		_, err = msg.WriteTo(data)
	}
	if err != nil {
		return fmt.Errorf("the server did not take the message: %w", err)
	}
	allow(confirmWait)
	if err := data.Close(); err != nil {
		return fmt.Errorf("%w: %w", errUnconfirmed, err)
	}
	allow(quitWait)
	_ = c.Quit() // a failure must not repeat the message
	if missed.Text != "" {
		return missed
	}
	return nil
}

// addressOf parses an address, and gives its domain the ASCII form that every server accepts.
func addressOf(text string) (*netmail.Address, error) {
	a, err := netmail.ParseAddress(text)
	if err != nil {
		return nil, err
	}
	at := strings.LastIndex(a.Address, "@") + 1
	a.Address = a.Address[:at] + asciiDomain(a.Address[at:])
	return a, nil
}

// asciiDomain leaves alone what IDNA cannot convert, such as an IP address.
func asciiDomain(name string) string {
	if ascii, err := idna.Lookup.ToASCII(name); err == nil && !isASCII(name) {
		return ascii
	}
	return name
}

func isASCII(text string) bool { return utf8.RuneCountInString(text) == len(text) }

const exceptFor = "the server accepted the message, except for "

var errNeedsUTF8 = &textproto.Error{Code: 553, Msg: "the address is not ASCII, and the server does not offer SMTPUTF8"}

// sendEnvelope returns the recipients that the server has accepted, and describes the others.
func sendEnvelope(c *smtp.Client, from *netmail.Address, to []string) (accepted []*netmail.Address, missed notify.PartialError, _ error) {
	offersUTF8, _ := c.Extension("SMTPUTF8")
	offer := func(command func(string) error, a *netmail.Address) error {
		if !offersUTF8 && !isASCII(a.Address) {
			return errNeedsUTF8
		}
		return command((&netmail.Address{Address: a.Address}).String())
	}
	if err := offer(c.Mail, from); err != nil {
		return nil, missed, fmt.Errorf("the server did not accept mail from <%s>: %w", from.Address, err)
	}
	var reasons []string
	for _, text := range to {
		a, err := addressOf(text)
		if err == nil {
			err = offer(c.Rcpt, a)
		}
		reply, refused := errors.AsType[*textproto.Error](err)
		switch {
		case err == nil:
			accepted = append(accepted, a)
			continue
		case !refused:
			return nil, missed, err
		case reply.Code/100 == 4:
			missed.Deferred = append(missed.Deferred, text)
		default:
			missed.Rejected = true
		}
		reasons = append(reasons, fmt.Sprintf("<%s> (%v)", a.Address, err))
	}
	if len(reasons) > 0 {
		missed.Text = exceptFor + strings.Join(reasons, ", ")
	}
	return accepted, missed, nil
}

// openSMTP connects, greets and authenticates.
func openSMTP(ctx context.Context, t *pb.NotifyTarget, s secrets, conf *tls.Config) (_ *smtp.Client, err error) {
	server, port, err := net.SplitHostPort(t.Server)
	if err != nil {
		return nil, err
	}
	conf.ServerName = asciiDomain(server)
	conn, err := dialSMTP(ctx, t, net.JoinHostPort(conf.ServerName, port), conf)
	if err != nil {
		return nil, err
	}
	local, err := netip.ParseAddrPort(conn.LocalAddr().String())
	if err != nil {
		return nil, err
	}
	host, _ := os.Hostname() // without one, the address serves
	options := []mail.Option{mail.WithTLSConfig(conf), mail.WithTimeout(2 * confirmWait), mail.WithHELO(helloName(host, local.Addr())),
		mail.WithDialContextFunc(func(context.Context, string, string) (net.Conn, error) { return conn, nil })}
	if t.Tls == "tls" || t.Tls == "none" {
		options = append(options, mail.WithTLSPolicy(mail.NoTLS)) // otherwise STARTTLS is mandatory
	}
	if t.User != "" {
		options = append(options, mail.WithOpportunisticSMTPAuth(mail.SMTPAuthPlain, mail.SMTPAuthLogin), mail.WithUsername(t.User), mail.WithPassword(s.credential))
	}
	client, err := mail.NewClient(conf.ServerName, options...)
	if err != nil {
		return nil, err
	}
	c, err := client.DialToSMTPClientWithContext(ctx)
	if reply, is := errors.AsType[*textproto.Error](err); is && reply.Code == badPassword && strings.TrimSpace(s.credential) != s.credential {
		err = fmt.Errorf("the password begins or ends with a blank, which may be a mistake: %w", err)
	}
	return c, err
}

var qualifiedName = lazy.Regexp(`^(?i)([a-z0-9][a-z0-9-]*\.)+[a-z][a-z0-9-]*$`)

// helloName returns a fully qualified name or an address literal, as RFC 5321 requires for EHLO.
func helloName(host string, local netip.Addr) string {
	switch local = local.Unmap().WithZone(""); {
	case qualifiedName().MatchString(host) && !strings.HasSuffix(host, ".localdomain"):
		return host
	case local.Is6():
		return "[IPv6:" + local.String() + "]"
	}
	return "[" + local.String() + "]"
}

// dialSMTP returns a connection that ends with ctx. The library leaves it open after some errors.
func dialSMTP(ctx context.Context, t *pb.NotifyTarget, addr string, conf *tls.Config) (net.Conn, error) {
	raw, err := new(net.Dialer).DialContext(ctx, "tcp", addr)
	if err != nil {
		return nil, err
	}
	context.AfterFunc(ctx, func() { _ = raw.Close() }) // it is usually closed already
	c := &limitedConn{Conn: raw}
	if t.Tls == "tls" {
		return tls.Client(c, conf), nil
	}
	return c, nil
}

type limitedConn struct {
	net.Conn
	read int
}

// Read implements net.Conn.
func (c *limitedConn) Read(b []byte) (int, error) {
	if c.read > maxReplyBytes {
		return 0, errors.New("the server's reply is too long")
	}
	n, err := c.Conn.Read(b)
	c.read += n
	return n, err
}
