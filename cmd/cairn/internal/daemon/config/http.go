package config

import (
	"cmp"
	"crypto/tls"
	"fmt"
	"net/url"
	"strings"

	"github.com/cairnstore/cairn/internal/lazy"
	"github.com/cairnstore/cairn/internal/text"
)

// checkHTTP validates the settings of the console and the HTTP API.
func (c *MetaNode) checkHTTP() (err error) {
	if c.SessionIdle, err = spanOr("http_session_idle", c.HTTPSessionIdle, 0); err != nil {
		return err
	}
	if err := cmp.Or(c.checkPublicURL(), c.OIDC.check(c.HTTPURL)); err != nil {
		return err
	}
	switch {
	case (c.HTTPCert == "") != (c.HTTPKey == ""):
		return fmt.Errorf("http_cert and http_key must be set together")
	case c.HTTPSessionIdle != "" && c.SessionIdle == 0:
		return fmt.Errorf("http_session_idle must be more than 0: with 7d, sessions never end through idleness")
	case c.HTTPPhrase != "" && c.HTTPBackups == "":
		return fmt.Errorf("http_passphrase needs http_backups: it is the file with that repository's passphrase")
	case c.HTTP == "" && (c.HTTPCert != "" || len(c.HTTPNames) > 0 || c.HTTPBackups != "" || c.HTTPURL != ""):
		return fmt.Errorf("http is missing: the other http_ settings need a listen address for the console")
	case c.HTTP == "":
		return nil
	}
	return CheckAddr("http", c.HTTP)
}

// PublicURL returns http_url without a trailing slash. It is empty if that is not set.
func (c *MetaNode) PublicURL() *url.URL {
	u, err := url.Parse(strings.TrimSuffix(c.HTTPURL, "/"))
	if err != nil { // checkPublicURL reports it
		return &url.URL{}
	}
	if u.Scheme == "https" { // as browsers write it
		u.Host = strings.TrimSuffix(u.Host, ":443")
	}
	return u
}

// subPath matches the paths that need no escaping in a URL, a cookie or a page.
var subPath = lazy.Regexp(`^(/\w[\w.-]*)*$`)

func (c *MetaNode) checkPublicURL() error {
	switch path := c.PublicURL().EscapedPath(); {
	case c.HTTPURL == "":
	case !IsSecureURL(c.HTTPURL) || strings.ContainsAny(c.HTTPURL, "?#"):
		return fmt.Errorf("http_url must be an address such as https://ops.example.com/cairn; http:// is allowed only on loopback")
	case !subPath().MatchString(path):
		return fmt.Errorf("the path of http_url, %q, may have only letters, digits, dots, hyphens and underscores between its slashes", path)
	case strings.HasPrefix(path+"/", "/api/") || strings.HasPrefix(path+"/", "/assets/"):
		return fmt.Errorf("the path of http_url cannot begin with /api or /assets, which the console uses itself: choose another")
	}
	return nil
}

// APIs returns the API addresses of the nodes in the file, this node's first.
func (c *MetaNode) APIs() []string {
	addrs := []string{c.API}
	for _, p := range c.Peers {
		if p.ID != c.ID {
			addrs = append(addrs, p.API)
		}
	}
	return addrs
}

// KeyPair reads a certificate and its key, which the node's user may not be able to open itself.
func (c *MetaNode) KeyPair(cert, key string) (tls.Certificate, error) {
	certPEM, certErr := text.ReadWith(c.ReadFile, cert)
	keyPEM, keyErr := text.ReadWith(c.ReadFile, key)
	pair, err := tls.X509KeyPair(certPEM, keyPEM)
	return pair, cmp.Or(certErr, keyErr, err)
}
