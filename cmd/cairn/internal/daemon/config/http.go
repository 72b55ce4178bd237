package config

import "fmt"

// checkHTTP validates the settings of the console and the HTTP API.
func (c *MetaNode) checkHTTP() (err error) {
	if c.SessionIdle, err = spanOr("http_session_idle", c.HTTPSessionIdle, 0); err != nil {
		return err
	}
	switch {
	case (c.HTTPCert == "") != (c.HTTPKey == ""):
		return fmt.Errorf("http_cert and http_key must be set together")
	case c.HTTPSessionIdle != "" && c.SessionIdle == 0:
		return fmt.Errorf("http_session_idle must be more than 0: with 7d, sessions never end through idleness")
	case c.HTTPPhrase != "" && c.HTTPBackups == "":
		return fmt.Errorf("http_passphrase needs http_backups: it is the file with that repository's passphrase")
	case c.HTTP == "" && (c.HTTPCert != "" || len(c.HTTPNames) > 0 || c.HTTPBackups != ""):
		return fmt.Errorf("http is missing: the other http_ settings need a listen address for the console")
	case c.HTTP == "":
		return nil
	}
	return CheckAddr("http", c.HTTP)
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
