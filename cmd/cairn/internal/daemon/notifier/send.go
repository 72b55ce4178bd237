// This file delivers one message, by SMTP or HTTP.

package notifier

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/wneessen/go-mail"

	"github.com/cairnstore/cairn/cmd/cairn/internal/notify"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	sendWait      = 20 * time.Second
	maxReplyBytes = 1 << 20 // all that a server may send
	maxErrorBytes = 300
)

// send makes one attempt. Its error holds no secrets.
func send(ctx context.Context, t *pb.NotifyTarget, s secrets, m notify.Message) error {
	ctx, cancel := context.WithTimeout(ctx, sendWait)
	defer cancel()
	conf := &tls.Config{MinVersion: tls.VersionTLS12}
	if t.Ca != "" {
		conf.RootCAs = x509.NewCertPool()
		conf.RootCAs.AppendCertsFromPEM([]byte(t.Ca)) // an empty pool trusts nobody
	}
	by := sendMail
	if t.Kind == "webhook" {
		by = post
	}
	err := by(ctx, t, s, conf, m)
	switch {
	case err == nil:
		return nil
	case ctx.Err() != nil:
		return status.Errorf(status.Timeout, "%s did not respond in time: check its address and its TLS setting", t.Server)
	case errors.As(err, new(x509.UnknownAuthorityError)):
		return status.Errorf(status.IO, "the certificate of %s is signed by an unknown authority: if that is your own, give it with --ca-file", t.Server)
	}
	return status.New(status.IO, notify.Line(s.hideIn(err.Error(), t.User), maxErrorBytes))
}

// hideIn removes the secrets from an error, in which a server may have echoed them.
func (s secrets) hideIn(text, user string) string {
	encode := func(text string) string { return base64.StdEncoding.EncodeToString([]byte(text)) }
	forms := []string{s.url, encode("\x00" + user + "\x00" + s.credential), encode(s.credential), s.credential}
	if u, err := url.Parse(s.url); err == nil {
		forms = append(forms, strings.TrimPrefix(u.EscapedPath(), "/"), u.RawQuery)
	}
	for _, form := range forms {
		if form != "" {
			text = strings.ReplaceAll(text, form, "(hidden)")
		}
	}
	return text
}

func sendMail(ctx context.Context, t *pb.NotifyTarget, s secrets, conf *tls.Config, m notify.Message) (err error) {
	msg := mail.NewMsg(mail.WithNoDefaultUserAgent())
	msg.Subject(m.Subject())
	msg.SetGenHeader("Auto-Submitted", "auto-generated")
	msg.SetBodyString(mail.TypeTextPlain, m.Body())
	conf.ServerName, _, err = net.SplitHostPort(t.Server)
	if err := errors.Join(err, msg.From(t.From), msg.To(t.To...)); err != nil {
		return err
	}
	options := []mail.Option{mail.WithTLSConfig(conf), mail.WithTimeout(2 * sendWait), mail.WithoutNoop(),
		mail.WithDialContextFunc(func(context.Context, string, string) (net.Conn, error) { return dialSMTP(ctx, t, conf) })}
	if t.Tls == "tls" || t.Tls == "none" {
		options = append(options, mail.WithTLSPolicy(mail.NoTLS)) // otherwise STARTTLS is mandatory
	}
	if t.User != "" {
		options = append(options, mail.WithOpportunisticSMTPAuth(mail.SMTPAuthPlain, mail.SMTPAuthLogin), mail.WithUsername(t.User), mail.WithPassword(s.credential))
	}
	client, err := mail.NewClient(conf.ServerName, options...)
	if err != nil {
		return err
	}
	if err := client.DialAndSendWithContext(ctx, msg); !msg.IsDelivered() { // a failed QUIT must not repeat the message
		return err
	}
	return nil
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

func post(ctx context.Context, _ *pb.NotifyTarget, s secrets, conf *tls.Config, m notify.Message) error {
	body, err := json.Marshal(struct {
		notify.Message
		Title string `json:"title"`
		Text  string `json:"text"`
	}{m, m.Subject(), m.Chat()})
	if err != nil {
		return err
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, s.url, bytes.NewReader(body))
	if err != nil {
		return errors.New("the webhook's URL is not valid") // err quotes it
	}
	req.Header.Set("Content-Type", "application/json")
	req.Header.Set("User-Agent", "cairn")
	if password, has := req.URL.User.Password(); s.credential != "" {
		req.Header.Set("Authorization", "Bearer "+s.credential)
	} else if has {
		req.SetBasicAuth(req.URL.User.Username(), password)
	}
	// Unlike a client, a transport follows no redirects.
	transport := &http.Transport{Proxy: http.ProxyFromEnvironment, TLSClientConfig: conf, TLSHandshakeTimeout: sendWait, DisableKeepAlives: true, MaxResponseHeaderBytes: maxReplyBytes}
	defer transport.CloseIdleConnections()
	rep, err := transport.RoundTrip(req)
	if err != nil {
		return err
	}
	_ = rep.Body.Close() // only the status counts
	switch rep.StatusCode / 100 {
	case 2:
		return nil
	case 3:
		return fmt.Errorf("the webhook replied with a redirect (%d), which is not followed: give its final URL", rep.StatusCode)
	}
	return fmt.Errorf("the webhook replied %d %s", rep.StatusCode, http.StatusText(rep.StatusCode))
}
