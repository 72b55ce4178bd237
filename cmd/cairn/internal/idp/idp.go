// Package idp authenticates users with an OpenID Connect identity provider, by the authorization code
// flow with PKCE, and maps their groups to a role or a tenant.
//
// It keeps nothing between calls. A provider that is down therefore affects only logins, and new keys,
// secrets and certificates apply at once. Browsers, sessions and credentials are left to package api.
package idp

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/coreos/go-oidc/v3/oidc"
	"golang.org/x/oauth2"

	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
	"github.com/cairnstore/cairn/internal/text"
	"github.com/cairnstore/cairn/proto/status"
)

// Limits of one request to the provider.
const (
	maxResponse = 1 << 20
	requestWait = 10 * time.Second
)

// Provider is an identity provider with which the console is registered.
type Provider struct {
	*config.OIDC
	RedirectURL string
	ReadFile    func(path string) ([]byte, error)
}

// Attempt holds the unguessable values of one login.
type Attempt struct{ State, Nonce, Verifier string }

// LoginURL returns the provider's page on which an attempt begins.
func (p *Provider) LoginURL(ctx context.Context, a Attempt) (string, error) {
	_, remote, err := p.discover(ctx)
	if err != nil {
		return "", err
	}
	return p.client(remote, "").AuthCodeURL(a.State, oidc.Nonce(a.Nonce), oauth2.S256ChallengeOption(a.Verifier)), nil
}

// Authenticate redeems the code with which an attempt has returned. It refuses a user who is in no
// mapped group.
// If the user has no mapping, it returns the name together with the error.
func (p *Provider) Authenticate(ctx context.Context, a Attempt, code string) (*User, error) {
	ctx, remote, err := p.discover(ctx)
	if err != nil {
		return nil, err
	}
	token, err := p.redeem(ctx, remote, a, code)
	if err != nil {
		return nil, err
	}
	raw, _ := token.Extra("id_token").(string)
	id, err := remote.Verifier(&oidc.Config{ClientID: p.ClientID}).Verify(ctx, raw)
	var c claims
	if err == nil {
		err = id.Claims(&c)
	}
	switch {
	case err != nil:
		return nil, status.Errorf(status.Permission, "the identity provider's ID token is not valid (%.200v): an administrator should check [oidc] in meta.toml, the node's clock, and that the provider signs with an asymmetric key", err)
	case id.Nonce != a.Nonce, id.Subject == "", c["azp"] != nil && c["azp"] != p.ClientID:
		return nil, status.Errorf(status.Permission, "the identity provider's ID token was not issued for this login: log in again")
	}
	if (c[p.userClaim()] == nil || c[p.groupsClaim()] == nil) && remote.UserInfoEndpoint() != "" {
		if err := c.addUserInfo(ctx, remote, token); err != nil {
			return nil, err
		}
	}
	return p.userOf(id.Subject, c)
}

// redeem exchanges a code for tokens. Its errors leave out the response, which may quote the client secret.
func (p *Provider) redeem(ctx context.Context, remote *oidc.Provider, a Attempt, code string) (*oauth2.Token, error) {
	secret, err := p.read("client_secret_file", p.ClientSecretFile)
	if err != nil {
		return nil, err
	}
	token, err := p.client(remote, strings.TrimSpace(string(secret))).Exchange(ctx, code, oauth2.VerifierOption(a.Verifier))
	var refusal *oauth2.RetrieveError
	switch {
	case err == nil:
		return token, nil
	case !errors.As(err, &refusal):
		return nil, unavailable(err)
	case refusal.ErrorCode == "invalid_grant":
		return nil, status.Errorf(status.Permission, "the identity provider refused the login's code, which may be used or expired: log in again")
	case refusal.Response.StatusCode >= http.StatusInternalServerError:
		return nil, unavailable(fmt.Errorf("HTTP status %d", refusal.Response.StatusCode))
	}
	return nil, status.Errorf(status.Permission, "the identity provider refused this node with HTTP status %d: an administrator should check oidc.client_id and oidc.client_secret_file", refusal.Response.StatusCode)
}

func (p *Provider) client(remote *oidc.Provider, secret string) *oauth2.Config {
	scopes := p.Scopes
	if scopes == nil {
		scopes = []string{"profile", "email"}
		var offered struct {
			Scopes []string `json:"scopes_supported"`
		}
		if remote.Claims(&offered) == nil && slices.Contains(offered.Scopes, "groups") { // no standard defines it, and many providers refuse it
			scopes = append(scopes, "groups")
		}
	}
	if !slices.Contains(scopes, oidc.ScopeOpenID) {
		scopes = append([]string{oidc.ScopeOpenID}, scopes...)
	}
	c := &oauth2.Config{ClientID: p.ClientID, ClientSecret: secret, Endpoint: remote.Endpoint(), RedirectURL: p.RedirectURL, Scopes: scopes}
	if secret == "" {
		c.Endpoint.AuthStyle = oauth2.AuthStyleInParams
	}
	return c
}

// discover fetches the provider's description. Further requests must use the returned context.
func (p *Provider) discover(ctx context.Context) (context.Context, *oidc.Provider, error) {
	transport := &http.Transport{Proxy: http.ProxyFromEnvironment, DisableKeepAlives: true, TLSHandshakeTimeout: requestWait}
	if p.CAFile != "" {
		pem, err := p.read("ca_file", p.CAFile)
		if err != nil {
			return nil, nil, err
		}
		transport.TLSClientConfig = &tls.Config{RootCAs: x509.NewCertPool()}
		if !transport.TLSClientConfig.RootCAs.AppendCertsFromPEM(pem) {
			return nil, nil, unavailable(errors.New("oidc.ca_file contains no PEM certificate"))
		}
	}
	ctx = oidc.ClientContext(ctx, &http.Client{Transport: guarded{transport}, Timeout: requestWait,
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}) // a redirect would take the secret along
	remote, err := oidc.NewProvider(ctx, p.Issuer)
	switch {
	case errors.As(err, &x509.UnknownAuthorityError{}):
		return nil, nil, unavailable(errors.New("the provider's certificate is from an unknown authority, which oidc.ca_file must name"))
	case err != nil:
		return nil, nil, unavailable(err)
	case !config.IsSecureURL(remote.Endpoint().AuthURL):
		return nil, nil, unavailable(errInsecure)
	}
	return ctx, remote, nil
}

// read returns the text in a setting's file, if it has one.
func (p *Provider) read(setting, path string) ([]byte, error) {
	if path == "" {
		return nil, nil
	}
	b, err := p.ReadFile(path)
	if err == nil {
		b, err = text.ReadAll(bytes.NewReader(b), maxResponse)
	}
	if err != nil { // it quotes the setting's value, which may be the secret itself by mistake
		return nil, unavailable(fmt.Errorf("cannot read oidc.%s: %s", setting, strings.ReplaceAll(err.Error(), path, "the file")))
	}
	return b, nil
}

func unavailable(err error) error {
	return status.Errorf(status.Unavailable, "single sign-on is unavailable (%.300v): retry later, or log in with a token", err)
}

var errInsecure = errors.New("the provider names an endpoint that does not use https")

// guarded is a transport that refuses unencrypted endpoints and large responses.
type guarded struct{ next http.RoundTripper }

// RoundTrip implements http.RoundTripper.
func (g guarded) RoundTrip(r *http.Request) (*http.Response, error) {
	if !config.IsSecureURL(r.URL.String()) {
		return nil, errInsecure
	}
	res, err := g.next.RoundTrip(r)
	if err != nil {
		return nil, err
	}
	body, err := text.ReadAll(res.Body, maxResponse)
	if err := errors.Join(err, res.Body.Close()); err != nil {
		return nil, fmt.Errorf("the provider's response: %w", err)
	}
	res.Body = io.NopCloser(bytes.NewReader(body))
	return res, nil
}
