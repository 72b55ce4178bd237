// This file refuses to create a weakly protected repository unasked. An existing one only gets a warning, because
// its backups must stay restorable.

package backupops

import (
	"net/netip"
	"net/url"
	"strings"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/proto/status"
)

// plainHTTPHost returns the host of an S3 endpoint, which may be empty, if it is on another machine and has no TLS.
func plainHTTPHost(endpoint string) string {
	u, err := url.Parse(endpoint)
	if err != nil || u.Scheme != "http" || strings.EqualFold(u.Hostname(), "localhost") {
		return ""
	}
	if addr, err := netip.ParseAddr(u.Hostname()); err == nil && addr.IsLoopback() {
		return ""
	}
	return u.Host
}

// WarnOfPlainHTTP warns if plainHTTPHost finds one.
func WarnOfPlainHTTP(say func(string, ...any), endpoint string, encrypted bool) {
	can := "read and change the backups, which are not encrypted"
	if encrypted {
		can = "replay requests, and hide or damage backups"
	}
	if host := plainHTTPHost(endpoint); host != "" {
		say("warning: the S3 endpoint %s uses plain http, so anyone on the network path can %s: use https", host, can)
	}
}

// HTTPOption is part of the requests that can create an unencrypted repository.
type HTTPOption struct {
	AllowHTTP bool `json:"allowHttp,omitempty" flag:"allow-http" doc:"allow a new, unencrypted repository at an http:// endpoint on another machine"`
}

// checkEndpoint refuses a new, unencrypted repository whose backups would cross the network in clear.
func (o HTTPOption) checkEndpoint(endpoint string) error {
	if host := plainHTTPHost(endpoint); host != "" && !o.AllowHTTP {
		return status.Errorf(status.Invalid, "the S3 endpoint %s uses plain http, so anyone on the network path could read and change the backups of a new, unencrypted repository: "+
			"use https, encrypt the repository, or add --allow-http", host)
	}
	return nil
}

// PassphraseOption is part of the requests that set a passphrase.
type PassphraseOption struct {
	AllowShortPassphrase bool `json:"allowShortPassphrase,omitempty" flag:"allow-short-passphrase" doc:"allow a new passphrase of fewer than 12 characters, or one that is not text"`
}

// CheckPassphrase refuses a new passphrase that is easy to guess, or that nobody could type.
func (o PassphraseOption) CheckPassphrase(passphrase string) error {
	switch {
	case o.AllowShortPassphrase:
	case strings.ContainsAny(passphrase, "\x00\ufffd"): // the second also matches bytes that are not UTF-8
		return status.Errorf(status.Invalid, "the passphrase is not text in UTF-8, so only this file would open the repository, and typing it would not: "+
			"save it as UTF-8, or add --allow-short-passphrase")
	case backup.PassphraseLength(passphrase) < minPassphrase:
		return status.Errorf(status.Invalid, "the passphrase has fewer than %d characters, so anyone who can read the repository's files could guess it: "+
			"choose a longer one, or add --allow-short-passphrase", minPassphrase)
	}
	return nil
}

// minPassphrase is the length, in characters, below which a passphrase counts as short.
const minPassphrase = 12
