// This file handles the two requests of a login through the identity provider. The provider sends the
// browser back to a page of the console, which makes the second request. Both therefore come from the
// console's own origin, with its secret and its strict cookies.

package api

import (
	"context"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"net/http"
	"os"
	"reflect"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
	"github.com/cairnstore/cairn/cmd/cairn/internal/idp"
	"github.com/cairnstore/cairn/internal/share"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	callbackPage = "/login/callback"
	attemptLasts = 10 * time.Minute // for the user, at the provider
	signOnWait   = 15 * time.Second // for the provider's answers to one step
)

var signOnLimit = share.Limit{What: "single sign-on requests in progress", Total: 64, Each: 16}

// SignOnStart is the response to the first step of single sign-on.
type SignOnStart struct {
	_ struct{} `doc:"the beginning of a login through the identity provider"`

	URL string `json:"url" doc:"the provider's page to which the browser must go"`
}

// SignOnReturn is the request of the second step.
type SignOnReturn struct {
	State string `json:"state" doc:"parameter state of the provider's redirect"`
	Code  string `json:"code,omitempty" doc:"parameter code of the provider's redirect"`
	Error string `json:"error,omitempty" doc:"parameter error of the provider's redirect"`

	ErrorDescription string `json:"errorDescription,omitempty" doc:"parameter error_description of the provider's redirect"`
}

// refusal words the provider's answer. Its code alone can mislead: Entra ID says invalid_client for an unknown scope.
func (in SignOnReturn) refusal() error {
	why := fmt.Sprintf("%.64q", in.Error)
	if in.ErrorDescription != "" {
		why += fmt.Sprintf(": %.300q", in.ErrorDescription)
	}
	return status.Errorf(status.Permission, "the identity provider did not log you in (%s): retry, or ask an administrator", strings.ReplaceAll(why, "`", "'"))
}

// signOn is a node's part in single sign-on.
type signOn struct {
	provider  *idp.Provider // nil: none is configured
	key       string        // from which attempts derive; a restart ends them
	running   share.Pool
	enrolling sync.Map // the keys of running logins, which have no session yet
}

func newSignOn(cfg *config.MetaNode) *signOn {
	if cfg.OIDC == nil {
		return &signOn{}
	}
	p := &idp.Provider{OIDC: cfg.OIDC, RedirectURL: cfg.PublicURL().String() + callbackPage, ReadFile: cfg.ReadFile}
	if p.ReadFile == nil {
		p.ReadFile = os.ReadFile
	}
	return &signOn{provider: p, key: rand.Text()}
}

// newAttemptCookie returns the cookie of a new attempt: its deadline and a random value.
func newAttemptCookie() string {
	return fmt.Sprint(time.Now().Add(attemptLasts).Unix(), ".", rand.Text())
}

// attempt derives an attempt from a browser's cookie and secret, so the node stores nothing for
// clients that have not logged in.
func (o *signOn) attempt(cookie, secret string) idp.Attempt {
	derive := func(purpose string) string {
		mac := hmac.New(sha256.New, []byte(o.key))
		mac.Write([]byte(purpose + "\x00" + cookie + "\x00" + secret))
		return base64.RawURLEncoding.EncodeToString(mac.Sum(nil))
	}
	return idp.Attempt{State: derive("state"), Nonce: derive("nonce"), Verifier: derive("verifier")}
}

var errOtherAttempt = status.Errorf(status.Permission, "this login has expired, or was not started in this browser: log in again")

// resume returns the attempt of a browser that has come back with state.
func (o *signOn) resume(cookie, secret, state string) (idp.Attempt, error) {
	deadline, _, _ := strings.Cut(cookie, ".")
	until, err := strconv.ParseInt(deadline, 10, 64)
	a := o.attempt(cookie, secret)
	if err != nil || time.Now().Unix() >= until || !hmac.Equal([]byte(a.State), []byte(state)) {
		return idp.Attempt{}, errOtherAttempt
	}
	return a, nil
}

func (s *Server) attemptCookie() string { return s.cookie() + "-sso" }

// signOnStep returns the handler of a step. ctx limits the step's requests to the provider.
func (s *Server) signOnStep(secure bool, step func(ctx context.Context, w http.ResponseWriter, r *http.Request, secure bool) error) http.HandlerFunc {
	return strict(nil, func(w http.ResponseWriter, r *http.Request) {
		release, err := s.admitSignOn(r)
		if err == nil {
			defer release()
			ctx, cancel := context.WithTimeout(r.Context(), signOnWait)
			defer cancel()
			err = step(ctx, w, r, secure)
		}
		if err != nil {
			writeError(w, err)
		}
	})
}

func (s *Server) admitSignOn(r *http.Request) (release func(), err error) {
	switch {
	case s.signOn.provider == nil:
		return nil, status.Errorf(status.NotFound, "this node has no single sign-on: log in with a token, or add [oidc] to its configuration")
	case r.Header.Get(secretHeader) == "":
		return nil, status.Errorf(status.Invalid, "single sign-on is for the console, and needs a %s header: use an API token in scripts", secretHeader)
	}
	v := visitOf(r)
	v.yield() // a provider that hangs must not delay logins with tokens
	s.shares.rate.Charge(v.owner, loginWeight)
	return s.signOn.running.Take(v.owner, signOnLimit)
}

func (s *Server) startSignOn(ctx context.Context, w http.ResponseWriter, r *http.Request, secure bool) error {
	cookie := newAttemptCookie()
	url, err := s.signOn.provider.LoginURL(ctx, s.signOn.attempt(cookie, r.Header.Get(secretHeader)))
	if err != nil {
		return err
	}
	http.SetCookie(w, s.newCookie(r, s.attemptCookie(), cookie, int(attemptLasts/time.Second), secure))
	writeJSON(w, http.StatusOK, SignOnStart{URL: url})
	return nil
}

func (s *Server) finishSignOn(ctx context.Context, w http.ResponseWriter, r *http.Request, secure bool) error {
	var in SignOnReturn
	if err := decode(r, &in); err != nil {
		return err
	}
	c, err := r.Cookie(s.attemptCookie())
	if err != nil {
		return errOtherAttempt
	}
	attempt, err := s.signOn.resume(c.Value, r.Header.Get(secretHeader), in.State)
	if err != nil {
		return err
	}
	http.SetCookie(w, s.newCookie(r, c.Name, "", -1, secure))
	if in.Error != "" || in.Code == "" {
		return in.refusal()
	}
	user, err := s.signOn.provider.Authenticate(ctx, attempt, in.Code)
	if err != nil && user != nil {
		s.signOffEverywhere(ctx, user)
	}
	if err != nil {
		return err
	}
	cookie, peer, err := s.openSignOnSession(r, user)
	if err != nil {
		return err
	}
	s.identified(r, peer)
	s.setCookie(w, r, cookie, int(s.cfg.OIDC.SessionLasts/time.Second), secure)
	writeJSON(w, http.StatusOK, s.identityOf(&caller{peer: peer}))
	return nil
}

// signOnURL returns the console's address for single sign-on, or "".
func (s *Server) signOnURL() string {
	if s.cfg.OIDC == nil {
		return ""
	}
	return s.cfg.PublicURL().String() + "/"
}

func (d *document) addSignOn() {
	start := d.plain("startSignOn", "Begin the console's login through the identity provider", none{}, SignOnStart{})
	finish := d.plain("finishSignOn", "Complete a login through the identity provider, and set the session cookie", none{}, Me{})
	start["security"], finish["security"], finish["requestBody"] = []any{}, []any{}, d.body(reflect.TypeFor[SignOnReturn]())
	d.add(http.MethodPost, "/login/sso", start)
	d.add(http.MethodPost, "/login/sso/finish", finish)
}
