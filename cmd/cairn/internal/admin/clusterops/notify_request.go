// This file defines and validates the settings of a notification target.

package clusterops

import (
	"cmp"
	"crypto/x509"
	"encoding/pem"
	"net"
	"net/mail"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"unicode"

	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// NotifySettings are the settings to change. The command line reads those without a flag from files.
type NotifySettings struct {
	To          []string `json:"to,omitempty" flag:"to,list" sample:"ops@example.com" typical:"yes" doc:"mail addresses of the recipients"`
	From        string   `json:"from,omitempty" flag:"from" sample:"cairn@example.com" doc:"mail address of the sender"`
	SMTP        string   `json:"smtp,omitempty" flag:"smtp" sample:"mail.example.com:587" doc:"mail server, as HOST:PORT"`
	TLS         string   `json:"tls,omitempty" flag:"tls" enum:"starttls,tls,none" doc:"encryption of mail: starttls, tls or none; by default tls for port 465, and otherwise starttls"`
	User        *string  `json:"user,omitempty" flag:"user" doc:"user name at the mail server; empty for no authentication"`
	MinSeverity string   `json:"severity,omitempty" flag:"severity" enum:"warning,notice,critical" doc:"lowest severity to send: notice, warning or critical; a new target gets warning"`
	Paused      *bool    `json:"paused,omitempty" flag:"paused" doc:"send nothing but test messages"`

	Password *string `json:"password,omitempty" doc:"password at the mail server; never shown again"`
	URL      *string `json:"url,omitempty" doc:"URL of the webhook; only its scheme and host are shown again"`
	Token    *string `json:"token,omitempty" doc:"bearer token for the webhook; never shown again; empty for none"`
	CA       *string `json:"ca,omitempty" doc:"PEM certificates of the authorities to trust; empty for the system's"`
}

// AddNotifyTarget requests a new target.
type AddNotifyTarget struct {
	request.Creates

	Name string `json:"name" doc:"name of the target"`
	NotifySettings
}

// SetNotifyTarget requests a change of a target.
type SetNotifyTarget struct {
	request.Sets `kind:"notification target"`

	Name string `json:"-" path:"name" doc:"name of the target"`
	NotifySettings
}

// TestNotifyTarget requests a test message.
type TestNotifyTarget struct {
	request.Acts

	Name     string `json:"-" path:"name" doc:"name of the target"`
	AllNodes bool   `json:"allNodes,omitempty" flag:"all-nodes" doc:"send one message from each metadata node, not only from the leader"`
}

// applyTo changes t, and returns it with the secrets that have yet to be sealed.
func (r NotifySettings) applyTo(t *pb.NotifyTarget) (*pb.SealSecretsRequest, error) {
	forMail := len(r.To) > 0 || r.From+r.SMTP+r.TLS != "" || r.User != nil || r.Password != nil || t.Kind == "mail"
	forWebhook := r.URL != nil || r.Token != nil || t.Kind == "webhook"
	if forMail == forWebhook {
		return nil, status.Errorf(status.Invalid, "a target is either for mail (--smtp, --from and --to) or a webhook (--url-file): give the settings of one kind")
	}
	level := &t.Severity
	if *level = cmp.Or(r.MinSeverity, *level, health.Warning); health.Rank(*level) < 0 {
		return nil, status.Errorf(status.Invalid, "%q is not a valid severity: use notice, warning or critical", *level)
	}
	t.Paused = *cmp.Or(r.Paused, &t.Paused)
	if r.CA != nil {
		if t.Ca = certificatesIn(*r.CA); t.Ca == "" && *r.CA != "" {
			return nil, status.Errorf(status.Invalid, "the CA file holds no certificate: give one in PEM format")
		}
	}
	req := &pb.SealSecretsRequest{Target: t}
	if secret := cmp.Or(r.Password, r.Token); secret != nil {
		if strings.ContainsFunc(*secret, unicode.IsControl) {
			return nil, status.Errorf(status.Invalid, "a password or token must be one line without control characters")
		}
		if req.Credential = []byte(*secret); *secret == "" {
			t.Credential = nil
		}
	}
	if forMail {
		return req, r.applyMail(req)
	}
	return req, r.applyWebhook(req)
}

// hasPaddedSecret reports a blank around the password or token, which is valid but rarely meant.
func (r NotifySettings) hasPaddedSecret() bool {
	secret := cmp.Or(r.Password, r.Token)
	return secret != nil && strings.TrimSpace(*secret) != *secret
}

// certificatesIn drops everything else, such as a private key, from PEM text.
func certificatesIn(text string) string {
	var out []byte
	for block, rest := pem.Decode([]byte(text)); block != nil; block, rest = pem.Decode(rest) {
		if _, err := x509.ParseCertificate(block.Bytes); err == nil {
			out = append(out, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: block.Bytes})...)
		}
	}
	return string(out)
}

func (r NotifySettings) applyMail(req *pb.SealSecretsRequest) error {
	t := req.Target
	had465 := strings.HasSuffix(t.Server, ":465")
	t.Kind, t.Server, t.From, t.User = "mail", cmp.Or(r.SMTP, t.Server), cmp.Or(r.From, t.From), *cmp.Or(r.User, &t.User)
	if len(r.To) > 0 {
		t.To = r.To
	}
	if t.User == "" {
		t.Credential = nil
	}
	host, port, err := net.SplitHostPort(t.Server)
	if port == "465" && !had465 {
		t.Tls = "tls"
	} else if port != "465" && had465 && t.Tls == "tls" {
		t.Tls = "starttls"
	}
	t.Tls = cmp.Or(r.TLS, t.Tls, "starttls")
	switch number, portErr := strconv.ParseUint(port, 10, 16); {
	case t.Server == "" || t.From == "" || len(t.To) == 0:
		return status.Errorf(status.Invalid, "mail needs a server, a sender and a recipient: give --smtp, --from and --to")
	case err != nil || portErr != nil || number == 0 || host == "" || strings.ContainsAny(host, " /@") || strings.ContainsFunc(host, unicode.IsControl):
		return status.Errorf(status.Invalid, "the mail server's address is not valid: give HOST:PORT, such as mail.example.com:587")
	case !slices.Contains([]string{"starttls", "tls", "none"}, t.Tls):
		return status.Errorf(status.Invalid, "%q is not a valid TLS setting: use starttls, tls or none", t.Tls)
	case (t.User != "") != (t.Credential != nil || len(req.Credential) > 0):
		return status.Errorf(status.Invalid, "authentication needs a user and a password: give --user and --password-file")
	case t.User != "" && t.Tls == "none":
		return status.Errorf(status.Invalid, "a password is never sent unencrypted: use --tls starttls or tls, or a server that needs no password")
	}
	for _, addr := range append([]string{t.From}, t.To...) {
		if _, err := mail.ParseAddress(addr); err != nil || strings.ContainsFunc(addr, unicode.IsControl) {
			return status.Errorf(status.Invalid, "%q is not a valid mail address: write it as ops@example.com", addr)
		}
	}
	return nil
}

func (r NotifySettings) applyWebhook(req *pb.SealSecretsRequest) error {
	t := req.Target
	authenticates := t.Credential != nil || len(req.Credential) > 0
	if t.Kind = "webhook"; r.URL != nil || t.Url == nil {
		req.Url = []byte(strings.TrimSpace(*cmp.Or(r.URL, new(""))))
		u, err := url.Parse(string(req.Url))
		if err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Hostname() == "" { // err would show the URL
			return status.Errorf(status.Invalid, "the webhook needs a valid URL: give one that begins with https:// or http://")
		}
		t.Server, authenticates = u.Scheme+"://"+u.Host, authenticates || u.User != nil
	}
	if authenticates && !strings.HasPrefix(t.Server, "https:") {
		return status.Errorf(status.Invalid, "a token or password is never sent unencrypted: give an https:// URL")
	}
	return nil
}
