// This file checks that a client gets the volume that it asked for, when its name comes to mean other data.

package lifecycle

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"path/filepath"
	"slices"
	"time"

	"github.com/cairnstore/cairn/nbd"
	nbdclient "github.com/cairnstore/cairn/nbd/client"
	"github.com/cairnstore/cairn/proto/status"
)

func reusedNames() []*operation {
	return []*operation{{name: "reuse-name", args: []argument{argName, "rename|rollback", "stay|crash"}, weight: 2, event: reuseName,
		draw: func(g *generator) []string {
			id := g.volume(func(id string, _ *volume) bool { return g.holder(id) != "" })
			return when(!g.impaired(), all(id, g.oneOf("rename", "rollback"), g.oneOf("stay", "crash")))
		}}}
}

// idleClients have one volume open. The host identifies the first by its process, as it does QEMU. The
// second keeps its own binding, as a kernel device's supervisor does.
type idleClients struct {
	host   *daemon
	export string
	plain  net.Conn
	own    nbd.Export
}

// openPlain opens the export without cairn's extension of the handshake.
func (c *idleClients) openPlain(wait time.Duration) error {
	nc, err := net.Dial("unix", filepath.Join(c.host.stateDir(), "nbd.sock"))
	if err != nil {
		return err
	}
	c.close()
	c.plain = nc
	hello := nbd.AppendOption([]byte{0, 0, 0, byte(nbd.FlagFixedNewstyle)}, nbd.OptGo, nbd.AppendInfoRequest(nil, c.export))
	_, err = nc.Write(hello)
	if err = errors.Join(err, nc.SetDeadline(time.Now().Add(wait))); err == nil {
		_, err = io.CopyN(io.Discard, nc, nbd.GreetingSize)
	}
	for reply := uint32(0); err == nil && reply != nbd.RepAck; {
		reply, err = readOptionReply(nc)
	}
	return err
}

func readOptionReply(nc net.Conn) (uint32, error) {
	head := make([]byte, nbd.ReplyHeaderSize)
	if _, err := io.ReadFull(nc, head); err != nil {
		return 0, err
	}
	reply, n, err := nbd.ParseReplyHeader(head, nbd.OptGo)
	if err != nil {
		return 0, err
	}
	text := make([]byte, n)
	_, err = io.ReadFull(nc, text)
	return reply, cmp.Or(err, nbd.ReplyError(nbd.OptGo, reply, text))
}

func (c *idleClients) close() {
	if c.plain != nil {
		_ = c.plain.Close() // it has sent no request
	}
}

// reconnect requires that both clients are admitted, or both refused.
func (r *round) reconnect(ctx context.Context, c *idleClients, admitted bool, what string) error {
	return r.eventually(ctx, func() error {
		own, ownErr := nbdclient.InfoAgain(ctx, c.host.uri(c.export), nil, c.own.Binding)
		for _, err := range []error{ownErr, c.openPlain(r.patience)} {
			switch {
			case err == nil && !admitted:
				return final(violated(binding, "a client of %s on %s reconnects to %s", c.export, c.host.name, what))
			case err != nil && (admitted || !errors.Is(err, status.Permission)):
				return violated(progress, "a client of %s on %s that opens %s gets: %v", c.export, c.host.name, what, err)
			}
		}
		if admitted {
			c.own = own
		}
		return nil
	})
}

// reuseName takes a volume from idle clients, and offers them other data under its name.
func reuseName(ctx context.Context, r *round, a []string) error {
	id := a[0]
	v := r.usable(id)
	if v == nil || !slices.Contains(r.inService(), r.holder(id)) || r.impaired() || r.inVM(id) || r.late != nil || v.shrunkFrom > 0 {
		return errSkipped
	}
	c := &idleClients{host: r.named(r.holder(id)), export: v.name}
	defer c.close()
	if err := r.reconnect(ctx, c, true, "its volume"); err != nil {
		return err
	}
	if !c.own.Binding.Known() { // release 1.2.0
		return errSkipped
	}
	if res, err := r.cairn(ctx, nil, "volume", "detach", c.export); err != nil || res.status == 0 {
		return cmp.Or(err, violated(binding, "%s was detached without --force while a client had it open", c.export))
	}
	if err := r.take(ctx, Step{Op: "detach", Args: []string{id, "force"}}); err != nil {
		return err
	}
	if a[2] == "crash" {
		if err := r.take(ctx, Step{Op: "reboot", Args: []string{c.host.name, "crash", "same"}}); err != nil {
			return err
		}
	}
	offer := r.offerAnotherVolume
	if a[1] == "rollback" {
		offer = r.offerRolledBack
	}
	if err := offer(ctx, id, c); err != nil {
		return err
	}
	return r.observe(ctx)
}

func (r *round) insistOnAll(ctx context.Context, commands ...[]string) error {
	for _, args := range commands {
		if _, err := r.insist(ctx, append([]string{"volume"}, args...)...); err != nil {
			return err
		}
	}
	return nil
}

// offerAnotherVolume lends a volume's name to a new one. The clients get their own when it has its name back.
func (r *round) offerAnotherVolume(ctx context.Context, _ string, c *idleClients) error {
	const aside = "set-aside"
	attach := []string{"attach", c.export, "--host", c.host.name}
	if err := r.insistOnAll(ctx, []string{"rename", c.export, aside}, []string{"create", c.export, "--size", "64M", "--replicas", "1"}, attach); err != nil {
		return err
	}
	if err := r.reconnect(ctx, c, false, "another volume of that name"); err != nil {
		return err
	}
	if err := r.insistOnAll(ctx, []string{"detach", c.export}, []string{"rm", c.export, "--now"}, []string{"rename", aside, c.export}, attach); err != nil {
		return err
	}
	return r.reconnect(ctx, c, true, "its volume again")
}

// offerRolledBack rolls a volume back to a new snapshot. Only an operator's word admits the clients then.
func (r *round) offerRolledBack(ctx context.Context, id string, c *idleClients) error {
	name := fmt.Sprint("undo", r.coverage.steps)
	if err := r.take(ctx, Step{Op: "snapshot", Args: []string{id, name}}); err != nil {
		return err
	}
	before := r.seen(id).GetTop()
	if err := r.take(ctx, Step{Op: "rollback", Args: []string{id, name}}); err != nil {
		return err
	}
	attach := []string{"attach", c.export, "--host", c.host.name}
	if err := r.insistOnAll(ctx, attach); err != nil {
		return err
	}
	if r.seen(id).GetTop() != before { // otherwise a step was refused
		if err := r.reconnect(ctx, c, false, "its volume after a rollback"); err != nil {
			return err
		}
	}
	if err := cmp.Or(r.insistOnAll(ctx, append(attach, "--forget-clients")), r.observe(ctx)); err != nil {
		return err
	}
	c.own = nbd.Export{}
	if err := r.reconnect(ctx, c, true, "its volume as a new client"); err != nil {
		return err
	}
	return r.take(ctx, Step{Op: "snapshot-rm", Args: []string{id, name, "background"}})
}
