// This file logs the start-up warnings that the commands for daemons share.

package command

import (
	"log/slog"
)

// WarnUnreachable logs why other machines cannot reach a daemon.
func WarnUnreachable(log *slog.Logger, reasons []string) {
	for _, why := range reasons {
		log.Warn("other machines cannot reach this daemon", "why", why)
	}
}
