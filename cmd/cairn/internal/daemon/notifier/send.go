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
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/notify"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	sendWait      = 20 * time.Second
	confirmWait   = 3 * time.Minute // for a mail server that has the message, and may be scanning it
	maxReplyBytes = 1 << 20         // all that a server may send
	maxErrorBytes = 300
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
	switch {
	case err == nil:
		return nil
	case errors.As(err, new(notify.PartialError)):
		return status.Errorf(status.IO, "%w", notify.PartialError{Text: notify.Line(s.hideIn(err.Error(), t.User), maxErrorBytes)})
	case ctx.Err() != nil && errors.Is(err, errUnconfirmed):
		return status.Errorf(status.Timeout, "%s has received the message, but did not confirm it in time, so it may arrive twice: check the server's load and its mail filters", t.Server)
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
	forms := []string{s.url, encode("\x00" + user + "\x00" + s.credential), encode(s.credential), strings.TrimSpace(s.credential)}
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

func post(ctx context.Context, s secrets, conf *tls.Config, m notify.Message) error {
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
