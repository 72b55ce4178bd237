package testkit

import (
	"encoding/json"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
)

// findingTimeout allows for findings that come or go with a check that runs every minute or two.
const findingTimeout = 3 * time.Minute

// awaited maps a cluster's directory to its unresolved findings, because Up returns a new Cluster after a restart.
var awaited sync.Map

// unresolved returns the codes from AwaitFinding whose end the test has not required yet.
func (c *Cluster) unresolved() *[]string {
	codes, _ := awaited.LoadOrStore(c.Dir, new([]string))
	return codes.(*[]string)
}

// Advice is a finding of `cairn status` that a test follows.
type Advice struct {
	health.Finding
	c *Cluster
}

// Alarms returns the warnings and critical findings of `cairn status`. ok is false if it printed no status.
func (c *Cluster) Alarms() (fs []health.Finding, ok bool) {
	c.T.Helper()
	var status struct{ Evidence []health.Finding }
	if json.Unmarshal([]byte(c.Cairn("status", "-o", "json").Out), &status) != nil {
		return nil, false
	}
	return alarms(status.Evidence), true
}

// AwaitFinding waits for a warning or critical finding whose advice contains every string in says.
// The test must then do what it says, and call AwaitRecovery. The code must be a literal, because
// TestEveryFindingIsTested in package health looks for these calls.
func (c *Cluster) AwaitFinding(code string, says ...string) (a Advice) {
	c.T.Helper()
	until(c.T, findingTimeout, fmt.Sprintf("the finding %s with the advice %q", code, says), func() bool {
		fs, _ := c.Alarms()
		return slices.ContainsFunc(fs, func(f health.Finding) bool {
			a = Advice{f, c}
			return f.Code == code && !slices.ContainsFunc(says, func(s string) bool { return !strings.Contains(f.Next, s) })
		})
	})
	c.T.Logf("%s: %s; %s", code, a.What, a.Next)
	*c.unresolved() = append(*c.unresolved(), code)
	c.T.Cleanup(func() {
		if slices.Contains(*c.unresolved(), code) && !c.T.Failed() && !c.T.Skipped() {
			c.T.Errorf("the test does not require recovery from the finding %s: call AwaitRecovery", code)
		}
	})
	return a
}

// AwaitRecovery waits until no warning or critical finding is left, other than those with the given codes.
func (c *Cluster) AwaitRecovery(except ...string) {
	c.T.Helper()
	until(c.T, findingTimeout, fmt.Sprint("recovery from ", *c.unresolved()), func() bool {
		fs, ok := c.Alarms()
		return ok && !slices.ContainsFunc(fs, func(f health.Finding) bool { return !slices.Contains(except, f.Code) })
	})
	*c.unresolved() = slices.DeleteFunc(*c.unresolved(), func(code string) bool { return !slices.Contains(except, code) })
}

// Command returns the arguments of the first command in the advice that begins with prefix, such as
// "store replace". The values replace its placeholders, such as PATH, in order.
func (a Advice) Command(prefix string, values ...string) []string {
	a.c.T.Helper()
	m := regexp.MustCompile("`cairn (" + regexp.QuoteMeta(prefix) + "[^`]*)`").FindStringSubmatch(a.Next)
	if m == nil {
		a.c.T.Fatalf("%s does not advise `cairn %s`: %s", a.Code, prefix, a.Next)
	}
	args, placeholders := strings.Fields(m[1]), 0
	for i, arg := range args {
		if strings.Trim(arg, "ABCDEFGHIJKLMNOPQRSTUVWXYZ@") != "" {
			continue
		}
		if placeholders++; placeholders <= len(values) {
			args[i] = values[placeholders-1]
		}
	}
	if placeholders != len(values) {
		a.c.T.Fatalf("%s has %d placeholders, but the test has the values %q", m[0], placeholders, values)
	}
	return args
}

// Run runs a Command, which must succeed, and returns its output.
func (a Advice) Run(prefix string, values ...string) string {
	a.c.T.Helper()
	return a.c.OK(a.Command(prefix, values...)...)
}

// AwaitExpiry is AwaitRecovery for findings that stay for some time after their cause. Instead of waiting
// that long, it derives the findings of that later time from the cluster's present state.
func (c *Cluster) AwaitExpiry(after time.Duration) {
	c.T.Helper()
	s := c.Session()
	until(c.T, findingTimeout, fmt.Sprint("the expiry of ", *c.unresolved()), func() bool {
		c.Cairn("status") // for the message of a timeout
		w, err := clusterops.Cluster(s).Status(c.T.Context())
		return err == nil && len(alarms(health.Findings(w, time.Now().Add(after)))) == 0
	})
	*c.unresolved() = nil
}

func alarms(fs []health.Finding) []health.Finding {
	return slices.DeleteFunc(fs, func(f health.Finding) bool { return health.Rank(f.Severity) < health.Rank(health.Warning) })
}

// Session gives the test the services behind the commands.
func (c *Cluster) Session() *admin.Session {
	c.T.Helper()
	at := command.Cluster{Dir: c.Dir}
	if c.Ports != nil {
		at = command.Cluster{Meta: c.MetaAddrs()}
	}
	addrs, err := at.Addrs()
	c.Must(err)
	s := command.NewSession(addrs, nil, command.GiveUp)
	c.T.Cleanup(func() { c.Must(s.Meta.Close()) })
	return s
}

// UntilFinding is Until for what follows from a finding, and may take as long.
func UntilFinding(t *testing.T, what string, ok func() bool) {
	t.Helper()
	until(t, findingTimeout, what, ok)
}
