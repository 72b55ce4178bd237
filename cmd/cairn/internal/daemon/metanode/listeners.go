package metanode

import (
	"log/slog"
	"net"

	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/netplane/link"
)

// localListeners opens the sockets through which local users reach an API address.
func (m *Node) localListeners(api string) (ls []net.Listener) {
	if m.kept.sockets == nil {
		return listenLocal(m.keys.Dir(), api, m.log)
	}
	for _, s := range m.kept.sockets[api] {
		ls = append(ls, s.listen())
	}
	return ls
}

func listenLocal(keysDir, api string, log *slog.Logger) (ls []net.Listener) {
	admins := func(api string) (net.Listener, error) { return keyring.ListenLocalFor(keysDir, api) }
	for _, listen := range []func(string) (net.Listener, error){admins, keyring.ListenOperators} {
		if l, err := listen(api); err != nil {
			log.Warn("cannot open a local socket; local clients will need a credential", "err", err)
		} else if l != nil {
			ls = append(ls, l)
		}
	}
	return ls
}

// formerListeners serves the API at the node's former address too, if the machine still has it.
func (m *Node) formerListeners(api string) []net.Listener {
	if api == "" {
		return nil
	}
	l, err := link.Listen(link.Config{Addr: link.SplitAddrs(api)[0]})
	if err != nil {
		m.log.Debug("not listening at the node's former address", "err", err)
		return nil
	}
	m.log.Info("also listening at the node's former address", "api", api)
	return append(m.localListeners(api), l)
}
