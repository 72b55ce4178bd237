// This file builds and parses the URIs of exports on Unix sockets.

package nbd

import (
	"net/url"
	"strings"
)

// UnixURI returns the URI of an export on a Unix socket. As the NBD project's doc/uri.md specifies,
// it follows RFC 3986, so reserved characters in the path are percent-encoded.
func UnixURI(export, socket string) string {
	path := strings.ReplaceAll(url.QueryEscape(socket), "+", "%20")
	return "nbd+unix://" + (&url.URL{Path: "/" + export}).EscapedPath() + "?socket=" + strings.ReplaceAll(path, "%2F", "/")
}

// SocketOf returns the socket path in a URI, or "" if there is none. A + is literal, not a space as
// in form encoding. An unencoded path is returned unchanged.
func SocketOf(u *url.URL) string {
	for part := range strings.SplitSeq(u.RawQuery, "&") {
		if path, ok := strings.CutPrefix(part, "socket="); ok {
			if plain, err := url.PathUnescape(path); err == nil {
				return plain
			}
			return path
		}
	}
	return ""
}
