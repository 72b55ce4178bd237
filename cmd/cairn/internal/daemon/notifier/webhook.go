// This file posts a message to a webhook, in the format that its service needs.

package notifier

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"

	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/notify"
	"github.com/cairnstore/cairn/internal/lazy"
)

const maxReasonBytes = 16 << 10 // read from a refusal; far more than is shown, so that no secret is cut before it is hidden

// The paths of the services that need their own format. Their host names vary with the region, and with proxies.
var (
	discordPath    = lazy.Regexp(`^/api(/v\d+)?/webhooks/\d{17,20}/[^/]+/?$`)
	googleChatPath = lazy.Regexp(`^/v1/spaces/[^/]+/messages$`)
	teamsPath      = lazy.Regexp(`/workflows/[^/]+/triggers/[^/]+/paths/invoke/?$`)
)

type object = map[string]any

// payload returns the JSON for the webhook at u, to which it may add a parameter.
func payload(u *url.URL, m notify.Message) any {
	all := struct {
		notify.Message
		Title       string   `json:"title"`
		Text        string   `json:"text"`
		Type        string   `json:"type,omitempty"`
		Attachments []object `json:"attachments,omitempty"`
	}{Message: m, Title: m.Subject(), Text: m.Chat()}
	switch {
	case discordPath().MatchString(u.Path):
		query := u.Query()
		query.Set("wait", "true") // otherwise Discord does not report a message that it drops
		u.RawQuery = query.Encode()
		return object{"content": all.Text, "allowed_mentions": object{"parse": []string{}}}
	case googleChatPath().MatchString(u.Path): // it refuses unknown fields
		return object{"text": all.Text}
	case teamsPath().MatchString(u.Path): // other Power Automate flows have such a path too, and use the usual fields
		all.Type, all.Attachments = "message", []object{{"contentType": "application/vnd.microsoft.card.adaptive", "content": adaptiveCard(m)}}
	}
	return all
}

// adaptiveCard uses text runs, in which Teams finds no markup.
func adaptiveCard(m notify.Message) object {
	var body []object
	for line := range strings.SplitSeq(m.Brief(), "\n") {
		if line != "" {
			body = append(body, object{"type": "RichTextBlock", "spacing": "None", "inlines": []object{{"type": "TextRun", "fontType": "Monospace", "text": line}}})
		}
	}
	return object{"$schema": "http://adaptivecards.io/schemas/adaptive-card.json", "type": "AdaptiveCard", "version": "1.2", "body": body, "msteams": object{"width": "Full"}}
}

// refusal is a webhook's reply with a status other than 2xx.
type refusal struct {
	code   int
	reason string // the server's words, which may hold secrets
}

// Error leaves out the reason.
func (r refusal) Error() string {
	if r.code/100 == 3 {
		return fmt.Sprintf("the webhook replied with a redirect (%d), which is not followed: give its final URL", r.code)
	}
	return fmt.Sprintf("the webhook replied %d %s", r.code, http.StatusText(r.code))
}

func post(ctx context.Context, s secrets, conf *tls.Config, m notify.Message) error {
	u, err := url.Parse(s.url)
	if err != nil {
		return errors.New("the webhook's URL is not valid") // err quotes it
	}
	body, err := json.Marshal(payload(u, m))
	if err != nil {
		return err
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, u.String(), bytes.NewReader(body))
	if err != nil {
		return err
	}
	req.Header.Set("Content-Type", "application/json")
	req.Header.Set("User-Agent", "cairn")
	if password, has := u.User.Password(); s.credential != "" {
		req.Header.Set("Authorization", "Bearer "+s.credential)
	} else if has {
		req.SetBasicAuth(u.User.Username(), password)
	}
	// Unlike a client, a transport follows no redirects.
	transport := &http.Transport{Proxy: http.ProxyFromEnvironment, TLSClientConfig: conf, TLSHandshakeTimeout: sendWait, DisableKeepAlives: true, MaxResponseHeaderBytes: maxReplyBytes}
	defer transport.CloseIdleConnections()
	rep, err := transport.RoundTrip(req)
	if err != nil {
		return err
	}
	defer rep.Body.Close()
	if rep.StatusCode/100 == 2 {
		return nil
	}
	var reason []byte
	if rep.StatusCode/100 != 3 && !strings.HasPrefix(rep.Header.Get("Content-Type"), "text/html") {
		reason, _ = io.ReadAll(io.LimitReader(rep.Body, maxReasonBytes)) // the status is the failure to report
	}
	return refusal{rep.StatusCode, strings.TrimSpace(string(reason))}
}
