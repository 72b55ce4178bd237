package vault

import "log/slog"

// Usable returns the fingerprints of the usable keys by name, and logs the errors of the others.
//
// Deprecated: Use [Vault.Fingerprints].
func (v *Vault) Usable(log *slog.Logger) map[string]string {
	usable, failed := v.Fingerprints()
	for name, err := range failed {
		log.Error("key for encrypted volumes cannot be used", "key", name, "err", err)
	}
	return usable
}
