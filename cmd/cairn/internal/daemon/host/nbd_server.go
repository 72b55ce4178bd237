package host

import (
	"crypto/tls"
	"errors"
	"io/fs"
	"net"
	"os"
	"sync/atomic"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	nbdserver "github.com/cairnstore/cairn/nbd/server"
	"github.com/cairnstore/cairn/nbd/vhost"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
)

// serveNBD starts the host's NBD server on its sockets, and its vhost-user-blk server.
func (h *Host) serveNBD() error {
	sc := nbdserver.Config{Exports: h.gw.Exports(), Bindings: &h.bindings, Default: h.cfg.NBDDefault, Log: h.log, Refused: func(from net.Addr, why error) { h.audit.Refused(from, keyring.Peer{}, why) }}
	sc.MaxAllBytes, sc.Opened, sc.Listed = int(h.requestBytes()), h.openedExport, h.audit.ListedExports
	tcp := h.cfg.NBDTCP
	if tcp != nil {
		h.noteNBDClients()
		sc.Allow = h.allowNBD
		if tcp.Cert != "" {
			conf, err := nbdserver.LoadTLS(nbdserver.Files{Cert: tcp.Cert, Key: tcp.Key, CA: tcp.CA})
			if err != nil {
				return err
			}
			sc.TLS = conf
			h.nbdTLS.Store(conf)
		}
	}
	h.nbd = nbdserver.New(sc)
	held, maxHeld := h.nbd.Budget()
	h.vhost = vhost.New(vhost.Config{Exports: h.gw.RetryingExports(), Held: held, MaxHeld: maxHeld, Log: h.log})
	h.cleanups = append(h.cleanups, h.closeGateway)
	l, err := h.cfg.ListenNBD()
	if err != nil {
		return err
	}
	h.hadSocket.Store(l.Addr().String() == h.cfg.NBD)
	go h.served("NBD server", func() error { return h.nbd.Serve(l) })
	if tcp == nil {
		return nil
	}
	tl, err := nbdserver.ListenTCP(tcp.Listen)
	if err != nil {
		return err
	}
	go h.served("NBD server on TCP", func() error { return h.nbd.Serve(tl) })
	return nil
}

// goneSocket reports an NBD socket whose file was deleted. It may be systemd's, so the host does not replace it.
func (h *Host) goneSocket() []*pb.Retry {
	if _, err := os.Lstat(h.cfg.NBD); h.hadSocket.Load() && errors.Is(err, fs.ErrNotExist) {
		return []*pb.Retry{{Kind: "nbd-socket", Why: h.cfg.NBD + " was deleted or moved"}}
	}
	return nil
}

// openedExport logs an NBD client, unless externalClients has logged it under its user's name.
func (h *Host) openedExport(nc net.Conn, names []string, export string, readOnly bool, err error) {
	if _, external := nc.(*externalConn); !external {
		h.audit.OpenedExport(nc, names, export, readOnly, err)
	}
}

// nbdTLS holds the configuration of NBD over TLS, or nil.
type nbdTLS = atomic.Pointer[tls.Config]

// certificateWarning is how long before its expiry the NBD certificate is reported.
const certificateWarning = 14 * 24 * time.Hour

// expiringCertificate reports the certificate that an NBD client would get now, if it expires soon.
func (h *Host) expiringCertificate() []*pb.Retry {
	conf := h.nbdTLS.Load()
	if conf == nil {
		return nil
	}
	conf, err := conf.GetConfigForClient(nil)
	if err != nil {
		return []*pb.Retry{{Kind: "certificate", Why: err.Error()}}
	}
	if leaf := conf.Certificates[0].Leaf; leaf != nil && time.Until(leaf.NotAfter) < certificateWarning {
		return []*pb.Retry{{Kind: "certificate", Why: "its certificate is valid only until " + units.Time(leaf.NotAfter.UnixNano())}}
	}
	return nil
}
