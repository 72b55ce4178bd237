// This file defines the commands that end an upgrade. A round runs a single release, so they must
// change nothing, whatever state the cluster is in.

package lifecycle

func upgradeOperations() []*operation {
	return []*operation{
		{name: "upgrade", args: []argument{"finish|rollback"}, commands: []string{"upgrade finish", "upgrade rollback"}, weight: 1, calls: 8,
			draw: func(g *generator) []string { return all(g.oneOf("finish", "rollback")) },
			plan: func(_ *round, a []string) *command {
				if a[0] == "finish" {
					return &command{args: []string{"upgrade", "finish"}, promised: true}
				}
				return &command{args: []string{"upgrade", "rollback", "--exec", "false {machine}"}}
			}},
	}
}
