package health

import (
	"fmt"
	"strings"

	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
)

// The kinds of trouble with a host's list of NBD clients.
const (
	NBDNobody   = "nbd-no-clients"       // it is empty
	NBDUnlisted = "nbd-unlisted-clients" // it is empty, and admits everybody until the upgrade is finished
	NBDAnybody  = "nbd-any-client"       // it has a name that the previous release does not know
)

// NBDForgotten is the kind of trouble of a host that may have forgotten some of its NBD clients.
const NBDForgotten = "nbd-forgotten-clients"

// ListNBDClients is the remedy for an empty list.
const ListNBDClients = `add a [[nbd_tcp.client]] for each client, or one with name = "*" and volumes = ["*"] for all that can connect`

// retryHealth reports work that a host is still retrying. A volume that has not been
// reattached is skipped, because its own health reports that.
func retryHealth(w *Cluster) (out []Finding) {
	for _, h := range w.Hosts {
		for _, r := range h.Retries {
			f := Finding{Code: "host-retrying", Source: "hosts/" + h.Name, Affected: []string{strings.TrimSpace(r.Kind + " " + r.Name)}, Severity: Warning, Since: units.Time(r.SinceUnixNs), Next: "remove the cause; the host retries automatically"}
			switch {
			case r.Kind == "volume" && r.Name != "", isWorkaround(r.Kind):
				continue
			case r.Kind == "volume":
				f.What, f.Means = "attach its volumes again", "they are not served"
			case r.Kind == "snapshot":
				f.What, f.Means = "attach snapshot "+r.Name+" again", "its clients cannot read it"
			case r.Kind == "device":
				f.What, f.Means = "create the block device of volume "+r.Name+" again", "programs that use the device cannot reach the volume"
			case r.Kind == "store-file":
				f.Code, f.Severity, f.Subject, f.What = "store-file-gone", Critical, r.Name, "find the file of store "+r.Name
				f.Means = "the store still serves from the open file, but a deleted file is lost when the host stops"
				f.Next = fmt.Sprintf("do not stop the host; run `cairn store replace %s PATH` with a new path, or if the file was only renamed, rename it back", r.Name)
			case r.Kind == "nbd-socket":
				f.Code, f.Since, f.What, f.Means = "nbd-socket-gone", "", "accept NBD clients", "connected clients are served, but cannot reconnect"
				f.Next = "restart the host's process; under systemd, restart cairn-host.socket with it; under `cairn up`, stop and start the cluster"
			case r.Kind == "certificate":
				f.Code, f.Since, f.What, f.Means = "nbd-certificate-expiring", "", "keep serving NBD over TLS", "clients refuse an expired certificate"
				f.Next = "replace the files that nbd_tcp.cert and nbd_tcp.key name with a matching pair; the host needs no restart"
			case r.Kind == NBDNobody:
				f.Code, f.Since, f.What, f.Means = "nbd-clients", "", "serve NBD over TCP", "it admits nobody"
				f.Next = ListNBDClients + ", or remove [nbd_tcp]; then restart the host"
			case r.Kind == NBDForgotten:
				f.Code, f.Since, f.What, f.Means = "nbd-clients", "", "admit NBD clients over TCP", "an old client could get another volume of the same name"
				f.Next = fmt.Sprintf("stop its TCP clients that are not connected, then run `cairn volume attach VOLUME --host %s --forget-clients` for any of its volumes", h.Name)
			case r.Kind == NBDUnlisted:
				f.Code, f.Since, f.What = "nbd-clients", "", "restrict NBD over TCP"
				f.Means = "every client can open all attached volumes until the upgrade is finished, and none can afterwards"
				f.Next = ListNBDClients + "; then restart the host"
			case r.Kind == NBDAnybody:
				f.Code, f.Severity, f.Since, f.What, f.Means = "nbd-clients", Notice, "", "be rolled back", "`cairn upgrade rollback` refuses"
				f.Next = "run `cairn upgrade finish`, or remove that [[nbd_tcp.client]] and restart the host"
			case r.Kind == "socket":
				f.Severity, f.What, f.Means = Notice, "open its local control socket", "commands on that machine need a login"
			case r.Kind == "image-cache":
				f.Severity, f.Since, f.What, f.Means = Notice, "", "use its image cache", "its clones read their images from other hosts"
				f.Next = "remove the cause, or set image_cache_dir to another directory; the host retries when a clone reads its image"
			case r.Kind == "connections":
				f.Code, f.Since, f.What = "host-connections", "", "accept many more data connections"
				f.Means = "at the limit, volumes that are attached on other hosts lose their replicas on this one"
				f.Next = "detach volumes or flatten clones that have data on it, or add hosts"
			case r.Kind == "descriptors":
				f.Code, f.Since, f.What = "host-open-files", "", "open more files or connections"
				f.Means = "connected clients are served, but new clients, commands and resyncs wait or fail"
				f.Next = "raise that limit, with prlimit for the running process; the host recovers automatically"
			default: // a kind that only newer hosts know
				f.What = fmt.Sprintf("start %s %s", r.Kind, r.Name)
			}
			f.What = fmt.Sprintf("host %s cannot %s: %s", h.Name, f.What, r.Why)
			out = append(out, f)
		}
	}
	return out
}
