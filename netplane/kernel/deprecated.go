package kernel

import (
	"github.com/vishvananda/netns"

	"github.com/cairnstore/cairn/netplane"
	"github.com/cairnstore/cairn/proto/status"
)

// Clear removes cairn's routes, and the addresses of the last config.
//
// Deprecated: Call [Reconciler.Apply] with an empty config.
func (r *Reconciler) Clear() error {
	_, err := r.Apply(netplane.Config{})
	return err
}

// openNamedNamespace opens cfg.Namespace.
func openNamedNamespace(cfg Config) (namespace, error) {
	if cfg.NamespaceFD != 0 {
		return namespace{}, status.Errorf(status.Invalid, "give a network namespace by name (%s) or by descriptor (%d), not both", cfg.Namespace, cfg.NamespaceFD)
	}
	fd, err := netns.GetFromName(cfg.Namespace)
	if err != nil {
		return namespace{}, status.Errorf(status.NotFound, "cannot open network namespace %s: %w; `ip netns` lists the namespaces", cfg.Namespace, err)
	}
	return namespace{fd}, nil
}
