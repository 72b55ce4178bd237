package netlab

import (
	"context"
	"fmt"
	"os/exec"
	"strconv"
	"strings"
	"syscall"

	"github.com/cairnstore/cairn/netplane/agent"
	"github.com/cairnstore/cairn/proto/status"
)

// Kill kills a host's process and restarts it.
//
// Deprecated: Only the lab's own tests need it.
func (c *Cluster) Kill(ctx context.Context, host int) error {
	ctx, cancel := context.WithTimeout(ctx, startWait)
	defer cancel()
	return c.hosts[host-1].Restart(ctx, syscall.SIGKILL)
}

// Agent returns a node's network agent, or nil for a host of a bare lab.
//
// Deprecated: Only the lab's own tests need it.
func (l *Lab) Agent(name string) *agent.Agent { return l.nodes[name].agent }

// Leaked returns how many TCP and UDP packets a host has sent outside the storage network.
//
// Deprecated: Only the lab's own tests need it.
func (l *Lab) Leaked(host string) (packets int, err error) {
	err = l.In(host, func() error {
		out, err := exec.Command("/usr/sbin/nft", "list", "chain", "inet", "lan", "out").CombinedOutput()
		if err != nil {
			return fmt.Errorf("nft on %s: %s: %w", host, strings.TrimSpace(string(out)), err)
		}
		m := counted.FindSubmatch(out)
		if m == nil {
			return status.Errorf(status.Internal, "nft on %s has no counter: %s", host, out)
		}
		packets, err = strconv.Atoi(string(m[1]))
		return err
	})
	return packets, err
}
