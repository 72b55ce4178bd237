// This file holds the dialogue with a mail server.

package notifier

import (
	"context"
	"crypto/sha256"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"net/textproto"
	"os"
	"regexp"
	"strings"
	"time"

	"github.com/wneessen/go-mail"
	"github.com/wneessen/go-mail/smtp"

	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/notify"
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
	if err := errors.Join(msg.From(t.From), msg.To(t.To...)); err != nil {
		return err
	}
	if from := msg.GetFrom()[0].Address; m.ID != "" {
		msg.SetMessageIDWithValue(fmt.Sprintf("%.16x@%s", sha256.Sum256(fmt.Appendln(nil, m.Cluster, t.Id, m.ID)), from[strings.LastIndex(from, "@")+1:]))
	}
	c, err := openSMTP(ctx, t, s, conf)
	if err != nil {
		return err
	}
	rejected, err := sendEnvelope(c, msg)
	if err != nil {
		return err
	}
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
	if len(rejected) > 0 {
		return notify.PartialError{Text: "the server accepted the message, except for " + strings.Join(rejected, ", ")}
	}
	return nil
}

// sendEnvelope returns the rejected recipients with the reasons. It fails if that is all of them.
func sendEnvelope(c *smtp.Client, msg *mail.Msg) (rejected []string, _ error) {
	from, fromErr := msg.GetSender(false)
	to, err := msg.GetRecipients()
	if err := errors.Join(fromErr, err); err != nil {
		return nil, err
	}
	if err := c.Mail(from); err != nil {
		return nil, fmt.Errorf("the server did not accept mail from %s: %w", from, err)
	}
	for _, addr := range to {
		if err := c.Rcpt(addr); errors.As(err, new(*textproto.Error)) {
			rejected = append(rejected, fmt.Sprintf("%s (%v)", addr, err))
		} else if err != nil {
			return nil, err
		}
	}
	if len(rejected) == len(to) {
		return nil, fmt.Errorf("the server rejected all recipients: %s", strings.Join(rejected, ", "))
	}
	return rejected, nil
}

// openSMTP connects, greets and authenticates.
func openSMTP(ctx context.Context, t *pb.NotifyTarget, s secrets, conf *tls.Config) (_ *smtp.Client, err error) {
	if conf.ServerName, _, err = net.SplitHostPort(t.Server); err != nil {
		return nil, err
	}
	conn, err := dialSMTP(ctx, t, conf)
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

var qualifiedName = regexp.MustCompile(`^(?i)([a-z0-9][a-z0-9-]*\.)+[a-z][a-z0-9-]*$`)

// helloName returns a fully qualified name or an address literal, as RFC 5321 requires for EHLO.
func helloName(host string, local netip.Addr) string {
	switch local = local.Unmap().WithZone(""); {
	case qualifiedName.MatchString(host) && !strings.HasSuffix(host, ".localdomain"):
		return host
	case local.Is6():
		return "[IPv6:" + local.String() + "]"
	}
	return "[" + local.String() + "]"
}

// dialSMTP returns a connection that ends with ctx. The library leaves it open after some errors.
func dialSMTP(ctx context.Context, t *pb.NotifyTarget, conf *tls.Config) (net.Conn, error) {
	raw, err := new(net.Dialer).DialContext(ctx, "tcp", t.Server)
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
