package notifier

import (
	"context"
	"crypto/tls"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/smtptest"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/notify"
	"github.com/cairnstore/cairn/proto/pb"
)

func awaitMail(t *testing.T, s *smtptest.Server) {
	t.Helper()
	for end := time.Now().Add(time.Minute); len(s.Mails()) == 0; time.Sleep(time.Millisecond) {
		if time.Now().After(end) {
			t.Fatal("no mail")
		}
	}
}

// addDue adds a target for which a retry is due.
func addDue(n *Notifier, target *pb.NotifyTarget) {
	old := n.local.Load().targets
	target.Id = uint64(len(old) + 1)
	n.local.Store(&localState{targets: append(slices.Clone(old), target)})
	n.shared.merge(nil, notify.Ledger{target.Id: {Attempt: notify.Attempt{Version: 1, Failing: 1}}}, nil)
}

func TestRejectedRecipientDoesNotSilenceOthers(t *testing.T) {
	s, n := smtptest.Start(t, "none"), New(Config{Dir: t.TempDir(), Log: slog.New(slog.DiscardHandler)})
	target := mailTarget(s, "none")
	target.To[0] = smtptest.Unknown
	addDue(n, target)
	for range 2 {
		n.tested.Store(true)
		n.tell(t.Context(), notify.Observation{})
		n.steps.Wait()
	}
	if m := s.Mails(); len(m) != 1 || !slices.Equal(m[0].To, target.To[1:]) {
		t.Fatal(m)
	}
	reported := func() bool {
		fs := health.Findings(&health.Cluster{Meta: []health.MetaNode{{Leader: true, Deliveries: n.Deliveries()}}}, time.Now())
		return slices.ContainsFunc(fs, func(f health.Finding) bool { return strings.Contains(f.What, smtptest.Unknown) })
	}
	if !reported() {
		t.Error("no finding names the recipient")
	}
	if n.shared.merge(nil, notify.Ledger{target.Id: n.shared.record(target.Id).Tested()}, nil); reported() {
		t.Error("the finding outlasts a successful test")
	}
	target.To = target.To[:1]
	wantError(t, send(t.Context(), target, secrets{}, message), "rejected all recipients")
}

func TestSlowServerHoldsUpNoOther(t *testing.T) {
	slow, n := smtptest.Start(t, "none"), New(Config{Dir: t.TempDir(), Log: slog.New(slog.DiscardHandler)})
	slow.Hold.Lock()
	for _, s := range []*smtptest.Server{slow, smtptest.Start(t, "none")} {
		addDue(n, mailTarget(s, "none"))
		n.tell(t.Context(), notify.Observation{})
		awaitMail(t, s)
	}
	slow.Hold.Unlock()
	if n.steps.Wait(); len(slow.Mails()) != 1 || n.Deliveries()[0].FailingUnixNs != 0 {
		t.Fatal(slow.Mails(), n.Deliveries())
	}
}

func TestUnconfirmedMail(t *testing.T) {
	s, m, done := smtptest.Start(t, "none"), notify.Message{ID: "1"}, make(chan error, 1)
	ctx, cancel := context.WithCancel(t.Context())
	s.Hold.Lock()
	go func() { done <- send(ctx, mailTarget(s, "none"), secrets{}, m) }()
	awaitMail(t, s)
	cancel()
	wantError(t, <-done, "did not confirm it in time")
	s.Hold.Unlock()
	var limits []time.Duration
	err := sendMail(t.Context(), mailTarget(s, "none"), secrets{}, &tls.Config{}, m, func(d time.Duration) bool {
		limits = append(limits, d)
		return true
	})
	if got := s.Mails(); err != nil || !slices.Contains(limits, confirmWait) || got[0].Header.Get("Message-Id") != got[1].Header.Get("Message-Id") {
		t.Fatal(err, limits, got)
	}
}

func TestBlankInPasswordIsNamed(t *testing.T) {
	wantError(t, send(t.Context(), mailTarget(smtptest.Start(t, "tls"), "tls"), secrets{credential: "s3cret "}, message), "ends with a blank")
}

func TestHelloName(t *testing.T) {
	for _, c := range [][3]string{
		{"a.example.com", "192.0.2.1", "a.example.com"},
		{"a", "192.0.2.1", "[192.0.2.1]"},
		{"localhost.localdomain", "::ffff:192.0.2.1", "[192.0.2.1]"},
		{"", "fe80::1%eth0", "[IPv6:fe80::1]"},
	} {
		if got := helloName(c[0], netip.MustParseAddr(c[1])); got != c[2] {
			t.Errorf("%v: got %s", c, got)
		}
	}
}

func TestDeferredRecipientGetsTheMailLater(t *testing.T) {
	s, n := smtptest.Start(t, "none"), New(Config{Dir: t.TempDir(), Log: slog.New(slog.DiscardHandler)})
	target := mailTarget(s, "none")
	target.To = []string{"Ann <a@example.com>", "New <" + smtptest.Greylisted + ">"}
	addDue(n, target)
	w, now := &notify.Watcher{Level: health.Warning}, time.Now()
	o, r := notify.Observe(&health.Cluster{Evidence: []health.Finding{{Severity: health.Warning, What: "pool is full", Next: "add a disk"}}}, nil), notify.Record{}
	for range 20 {
		now = now.Add(time.Minute)
		r = w.Step(o, r, now, func(m notify.Message) error { return n.deliver(t.Context(), target, m) })
	}
	if m := s.Mails(); len(m) != 2 || !slices.Equal(m[1].To, []string{smtptest.Greylisted}) || !strings.Contains(m[1].Body, "add a disk") || r.Attempt.Error != "" {
		t.Fatal(m, r)
	}
}

func TestAddressesBeyondASCII(t *testing.T) {
	s := smtptest.Start(t, "none") // without SMTPUTF8
	target := mailTarget(s, "none")
	target.From, target.To = "Jürgen <cairn@müller.example>", []string{"ops@Müller.example", "jürgen@example.com"}
	wantError(t, send(t.Context(), target, secrets{}, notify.Message{ID: "1"}), "SMTPUTF8")
	m := s.Mails()[0]
	if !slices.Equal(m.To, []string{"ops@xn--mller-kva.example"}) || strings.Contains(fmt.Sprint(m.Header), "ü") {
		t.Error(m)
	}
	target.From = "jürgen@example.com"
	wantError(t, send(t.Context(), target, secrets{}, message), "SMTPUTF8")
}

func TestMailErrorsNameTheRemedy(t *testing.T) {
	s, right := smtptest.Start(t, "starttls"), secrets{credential: smtptest.Password}
	wantError(t, send(t.Context(), mailTarget(s, "tls"), right, message), "--tls starttls")
	s.OAuth.Store(true)
	wantError(t, send(t.Context(), mailTarget(s, "starttls"), right, message), "needs OAuth")
}
