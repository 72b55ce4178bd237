package cluster_test

import (
	"os"
	"strings"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

func TestHostWithoutARackIsReported(t *testing.T) {
	t.Parallel()
	m := testkit.NewMachines(t)
	m.StartAll("meta", 3)
	m.StartAll("host", 1)
	file := m.Configure("host.toml", 2)
	labelled, err := os.ReadFile(file)
	m.Must(err)
	unlabelled := []byte(strings.Replace(string(labelled), `rack = "r2"`, "", 1))
	m.Must(os.WriteFile(file, unlabelled, 0o600))
	m.Start("host-2")
	testkit.Until(t, "both hosts have stores", func() bool {
		return m.Cairn("volume", "create", "plain", "--size", "16M", "--replicas", "2").Status == testkit.ExitOK
	})
	m.AwaitRecovery("guard-unreachable") // these machines run no fencing agent

	create := []string{"volume", "create", "v", "--size", "16M", "--replicas", "2", "--domain", "rack"}
	m.Refuses("no rack label: host-2", create...)
	restart := func(config []byte) {
		m.Must(os.WriteFile(file, config, 0o600))
		m.Stop("host-2", syscall.SIGTERM)
		m.Start("host-2")
	}
	restart(labelled)
	testkit.Until(t, "both hosts have labels", func() bool { return m.Cairn(create...).Status == testkit.ExitOK })
	restart(unlabelled)
	m.AwaitFinding("domain-unknown", "set rack under [labels]", "restart cairn-host")
	restart(labelled)
	m.AwaitRecovery("guard-unreachable")
}
