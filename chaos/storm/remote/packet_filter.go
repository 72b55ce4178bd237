// This file injects network faults with nftables.

package remote

import (
	"cmp"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/chaos/fault"
	"github.com/cairnstore/cairn/proto/status"
)

// resetFor is long enough for every existing connection to send something.
const resetFor = 300 * time.Millisecond

// packetRules maps network faults to nft statements. The script parser has validated how.
var packetRules = map[fault.Verb]func(how string) string{
	fault.Cut:   func(string) string { return "drop" },
	fault.Reset: func(string) string { return "tcp flags & rst == 0 reject with tcp reset" }, // the resets themselves pass
	fault.Drop: func(how string) string {
		share, _ := fault.Share(how)
		return fmt.Sprintf("numgen random mod 1000000 <= %d drop", max(int(share*1e6)-1, 0))
	},
	fault.Throttle: func(how string) string {
		n, _ := fault.Size(how)
		return fmt.Sprintf("limit rate over %d bytes/second drop", n)
	},
	fault.Narrow: func(how string) string {
		n, _ := fault.Size(how)
		return fmt.Sprintf("meta length > %d drop", n)
	},
}

// filter applies the fault to the cluster's ports only, so ssh keeps working. The ports have a
// timeout in the kernel, so the fault ends even if the agent is killed.
func (r request) filter() (undo func() error, err error) {
	rule, ok := packetRules[r.Do]
	if !ok {
		return nil, status.Errorf(status.Unsupported, "this cairn does not support the fault %s: install the version that runs the test", r.Do)
	}
	var ports []string
	for _, p := range slices.Compact(slices.Sorted(slices.Values(r.Ports))) {
		ports = append(ports, fmt.Sprintf("%d timeout %ds", p, r.For/time.Second+1))
	}
	hooks := []string{"input", "output"}
	switch {
	case r.Node.Kind == fault.KindSpine:
		hooks = []string{"forward"}
	case r.How == "in":
		hooks = hooks[:1]
	case r.How == "out":
		hooks = hooks[1:]
	}
	how := r.How
	for _, u := range fault.Usages() {
		if u.Verb == r.Do {
			how = cmp.Or(how, u.How)
		}
	}
	table := fmt.Sprintf("table inet cairn_chaos_%d", os.Getpid())
	text := fmt.Sprintf("%s {\nset ports { type inet_service; flags timeout; elements = { %s }; }\n", table, strings.Join(ports, ", "))
	for _, hook := range hooks {
		text += fmt.Sprintf(`chain hit_%[1]s { %[2]s; }
chain %[1]s {
 type filter hook %[1]s priority -10;
 iifname "lo" accept
 oifname "lo" accept
 tcp dport @ports goto hit_%[1]s
 tcp sport @ports goto hit_%[1]s
}
`, hook, rule(how))
	}
	return func() error { return nft("delete " + table) }, nft(text + "}")
}

func nft(text string) error {
	bin, err := exec.LookPath("nft")
	if err != nil {
		bin = "/usr/sbin/nft" // not in every PATH
	}
	cmd := exec.Command(bin, "-f", "-")
	cmd.Stdin = strings.NewReader(text + "\n")
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("network faults need root and nft: %w: %s", err, strings.TrimSpace(string(out)))
	}
	return nil
}
