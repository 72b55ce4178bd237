// This file delivers one message, by SMTP or HTTP.

package notifier

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"errors"
	"net/url"
	"strings"
	"time"

	"github.com/wneessen/go-mail"

	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/notify"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	sendWait      = 20 * time.Second
	confirmWait   = 3 * time.Minute // for a mail server that has the message, and may be scanning it
	maxReplyBytes = 1 << 20         // all that a server may send
	maxErrorBytes = 300
	minTokenBytes = 10 // a shorter part of a URL is taken for a word
)

// send makes one attempt. Its error holds no secrets.
func send(ctx context.Context, t *pb.NotifyTarget, s secrets, m notify.Message) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	limit := time.AfterFunc(sendWait, cancel)
	defer limit.Stop()
	conf := &tls.Config{MinVersion: tls.VersionTLS12}
	if t.Ca != "" {
		conf.RootCAs = x509.NewCertPool()
		conf.RootCAs.AppendCertsFromPEM([]byte(t.Ca)) // an empty pool trusts nobody
	}
	var err error
	if t.Kind == "webhook" {
		err = post(ctx, s, conf, m)
	} else {
		err = sendMail(ctx, t, s, conf, m, limit.Reset)
	}
	var partial notify.PartialError
	var refused refusal
	switch {
	case err == nil:
		return nil
	case errors.As(err, &partial):
		partial.Text = s.shown(partial.Text, t.User)
		return status.Errorf(status.IO, "%w", partial)
	case errors.As(err, &refused):
		return status.New(status.IO, strings.TrimSuffix(refused.Error()+": "+s.shown(refused.reason, ""), ": "))
	case ctx.Err() != nil && errors.Is(err, errUnconfirmed):
		return status.Errorf(status.Timeout, "%s has received the message, but did not confirm it in time, so it may arrive twice: check the server's load and its mail filters", t.Server)
	case ctx.Err() != nil:
		return status.Errorf(status.Timeout, "%s did not respond in time: check its address and its TLS setting", t.Server)
	case errors.As(err, new(x509.UnknownAuthorityError)):
		return status.Errorf(status.IO, "the certificate of %s is signed by an unknown authority: if that is your own, give it with --ca-file", t.Server)
	case t.Tls == "tls" && errors.As(err, new(tls.RecordHeaderError)):
		return status.Errorf(status.IO, "%s does not begin with TLS: give --tls starttls, or its port for TLS, usually 465", t.Server)
	case errors.Is(err, mail.ErrNoSupportedAuthDiscovered):
		return status.Errorf(status.Unsupported, "%s accepts no password, and needs OAuth or another method that cairn lacks: allow app passwords there, or send through a relay", t.Server)
	}
	return status.New(status.IO, s.shown(err.Error(), t.User))
}

// shown returns a server's words as a short line, without the secrets that it may have echoed, and without
// the backquotes that mark cairn's own advice.
func (s secrets) shown(text, user string) string {
	encode := func(text string) string { return base64.StdEncoding.EncodeToString([]byte(text)) }
	forms := []string{s.url, encode("\x00" + user + "\x00" + s.credential), encode(s.credential), strings.TrimSpace(s.credential)}
	if u, err := url.Parse(s.url); err == nil {
		forms = append(forms, strings.TrimPrefix(u.EscapedPath(), "/"), u.RawQuery)
		if password, has := u.User.Password(); has {
			forms = append(forms, encode(u.User.Username()+":"+password), password)
		}
		for part := range strings.FieldsFuncSeq(u.RequestURI(), func(r rune) bool { return strings.ContainsRune("/?&=", r) }) {
			if plain, _ := url.PathUnescape(part); len(part) >= minTokenBytes { // "" if it is malformed
				forms = append(forms, part, plain)
			}
		}
	}
	for _, form := range forms {
		if form != "" {
			text = strings.ReplaceAll(text, form, "(hidden)")
		}
	}
	return notify.Line(strings.ReplaceAll(text, "`", "'"), maxErrorBytes)
}
