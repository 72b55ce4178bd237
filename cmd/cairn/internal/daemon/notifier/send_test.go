package notifier

import (
	"context"
	"encoding/json"
	"encoding/pem"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"path"
	"slices"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/smtptest"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/notify"
	"github.com/cairnstore/cairn/proto/pb"
)

var message = notify.Message{Cluster: "käse\r\nBcc: eve@example.com", Changes: []notify.Change{{Level: "warning", What: `<b>"x"`, Next: "a\r\n.\r\nQUIT"}}}

func mailTarget(s *smtptest.Server, mode string) *pb.NotifyTarget {
	t := &pb.NotifyTarget{Kind: "mail", Server: s.Addr, Tls: mode, Ca: s.CA, From: "Cairn <cairn@example.com>", To: []string{"a@example.com", "b@example.com"}}
	if mode != "none" {
		t.User = "cairn"
	}
	return t
}

func wantError(t *testing.T, err error, says string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), says) || strings.Contains(err.Error(), "s3cret") {
		t.Errorf("got %v, want %q", err, says)
	}
}

func TestMailIsDelivered(t *testing.T) {
	for _, mode := range []string{"starttls", "tls", "none"} {
		s := smtptest.Start(t, mode)
		target := mailTarget(s, mode)
		if err := send(t.Context(), target, secrets{credential: smtptest.Password}, message); err != nil {
			t.Fatal(mode, err)
		}
		m := s.Mails()[0]
		if m.Subject != message.Subject() || !slices.Equal(m.To, target.To) || m.Header.Get("Bcc") != "" || !strings.Contains(m.Body, "\n.\r\nQUIT") ||
			!strings.HasPrefix(m.Header.Get("Content-Type"), "text/plain") || m.Header.Get("Date") == "" || m.Header.Get("Message-Id") == "" {
			t.Errorf("%s: %+v", mode, m)
		}
	}
}

func TestMailIsRefused(t *testing.T) {
	right := secrets{credential: smtptest.Password}
	wantError(t, send(t.Context(), mailTarget(smtptest.Start(t, "none"), "starttls"), right, message), "does not support STARTTLS")
	for _, mode := range []string{"starttls", "tls"} {
		target := mailTarget(smtptest.Start(t, mode), mode)
		wantError(t, send(t.Context(), target, secrets{credential: "s3cret"}, message), "wrong password (hidden)")
		target.Ca = ""
		wantError(t, send(t.Context(), target, right, message), "--ca-file")
	}
}

func TestSilentServerIsLeft(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error)
	go func() {
		done <- send(ctx, mailTarget(&smtptest.Server{Addr: l.Addr().String()}, "none"), secrets{}, message)
	}()
	c, err := l.Accept()
	if cancel(); err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	wantError(t, <-done, "did not respond")
	if _, err := io.ReadAll(c); err != nil {
		t.Error(err)
	}
}

func TestWebhook(t *testing.T) {
	got := make(chan notify.Message, 8)
	s := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var m notify.Message
		switch {
		case r.URL.Path == "/moved":
			http.Redirect(w, r, "/s3cret", http.StatusTemporaryRedirect)
		case r.Header.Get("Authorization") != "Bearer token" || json.NewDecoder(r.Body).Decode(&m) != nil:
			http.Error(w, "s3cret", http.StatusForbidden)
		default:
			got <- m
		}
	}))
	defer s.Close()
	target := &pb.NotifyTarget{Kind: "webhook", Server: s.URL}
	to := func(path, token string) error {
		return send(t.Context(), target, secrets{token, s.URL + path}, message)
	}
	wantError(t, to("/s3cret", "token"), "--ca-file")
	target.Ca = string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: s.Certificate().Raw}))
	wantError(t, to("/s3cret", ""), "403 Forbidden")
	wantError(t, to("/moved", "token"), "not followed")
	if err := to("/s3cret", "token"); err != nil || len(got) != 1 || (<-got).Changes[0].What != message.Changes[0].What {
		t.Errorf("not delivered once and unchanged: %v", err)
	}
}

// The requests are those that each service's documentation asks for.
func TestWebhookFormats(t *testing.T) {
	got := make(chan string, 1)
	s := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body) // a short one fails the test
		got <- r.URL.RawQuery + " " + string(body)
	}))
	defer s.Close()
	const card = `"attachments":[{"content":{"$schema":"http://adaptivecards.io/schemas/adaptive-card.json","body":[{"inlines":[{"fontType":"Monospace","text":"warning: `
	for rest, c := range map[string]struct{ has, lacks string }{
		"/services/T1/B2/x":                                                          {`"changes":[{`, "attachments"},
		"/api/webhooks/123456789012345678/x/slack":                                   {`"text":"`, "content"},
		"/api/webhooks/123456789012345678/x?thread_id=2":                             {`thread_id=2&wait=true {"allowed_mentions":{"parse":[]},"content":"`, "changes"},
		"/v1/spaces/A/messages?key=k":                                                {`key=k {"text":"`, "cluster\":"},
		"/workflows/1/triggers/manual/paths/invoke?sp=%2Fa":                          {card, `"TextBlock"`},
		"/powerautomate/automations/direct/workflows/1/triggers/manual/paths/invoke": {`"type":"message"`, `"changes":null`},
	} {
		if err := send(t.Context(), &pb.NotifyTarget{Kind: "webhook"}, secrets{url: s.URL + rest}, message); err != nil {
			t.Fatal(err)
		}
		if request := <-got; !strings.Contains(request, c.has) || strings.Contains(request, c.lacks) {
			t.Errorf("%s: %s", rest, request)
		}
	}
}

func TestWebhookRefusalHasItsReason(t *testing.T) {
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		http.Error(w, "no `channel` for "+path.Base(r.URL.Path)+r.FormValue("sig")+strings.Repeat("\n.", 1<<20), http.StatusNotFound)
	}))
	defer s.Close()
	for _, rest := range []string{"/hook", "/hooks/1/s3cret-s3cret", "/hook?v=1&sig=s3cret%2Fs3cret"} {
		err := send(t.Context(), &pb.NotifyTarget{Kind: "webhook"}, secrets{url: s.URL + rest}, message)
		if wantError(t, err, "the webhook replied 404 Not Found: no 'channel' for (hidden)"); len(err.Error()) > 400 {
			t.Errorf("an error of %d bytes", len(err.Error()))
		}
	}
}
