// This file warns of weakly protected repositories. It refuses nothing, because scripts rely on them.

package admin

import (
	"net/netip"
	"net/url"
	"strings"

	"github.com/cairnstore/cairn/chunk/backup"
)

// WarnOfPlainHTTP warns if an S3 endpoint, which may be empty, is on another machine and has no TLS.
func WarnOfPlainHTTP(say func(string, ...any), endpoint string, encrypted bool) {
	u, err := url.Parse(endpoint)
	if err != nil || u.Scheme != "http" || strings.EqualFold(u.Hostname(), "localhost") {
		return
	}
	if addr, err := netip.ParseAddr(u.Hostname()); err == nil && addr.IsLoopback() {
		return
	}
	can := "read and change the backups, which are not encrypted"
	if encrypted {
		can = "replay requests, and hide or damage backups"
	}
	say("warning: the S3 endpoint %s uses plain http, so anyone on the network path can %s: use https", u.Host, can)
}

// WarnOfShortPassphrase warns if a passphrase that has just been set is easy to guess.
func WarnOfShortPassphrase(say func(string, ...any), passphrase string) {
	if backup.PassphraseLength(passphrase) < minPassphrase {
		say("warning: the passphrase has fewer than %d characters, so anyone who can read the repository's files may guess it: "+
			"change it with `cairn repo passphrase`", minPassphrase)
	}
}

// minPassphrase is the length, in characters, below which a passphrase counts as short.
const minPassphrase = 12
