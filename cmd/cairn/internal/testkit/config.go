package testkit

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
)

// Configure writes the configuration of daemon n from a sample of the cluster's program, with extra
// lines, and returns its path.
func (c *Cluster) Configure(sample string, n int, more ...string) string {
	c.T.Helper()
	text := Tool(c.T, c.Program, "config", "sample", sample) + "\n"
	kind, id := "meta", fmt.Sprintf("meta-%d", n)
	if sample == "host.toml" {
		kind, id = "host", fmt.Sprintf("host-%d", n)
	}
	// The daemon's own settings come before the first table.
	head, tables, _ := strings.Cut(text, "\n[")
	own := regexp.MustCompile(`10\.0\.0\.[14]:`)
	head = regexp.MustCompile(`(?m)^(api|raft|metrics|http|data|control|guard)( .*)$`).ReplaceAllStringFunc(head, func(l string) string {
		return own.ReplaceAllString(l, fmt.Sprintf("127.0.0.%d:", n))
	})
	head = regexp.MustCompile(`"(meta|host)-[14]"`).ReplaceAllString(head, `"`+id+`"`)
	text = head + "\n"
	for _, line := range more {
		text += line + "\n"
	}
	if tables != "" {
		text += "\n[" + tables
	}
	text = strings.NewReplacer("10.0.0.", "127.0.0.", "/var/lib/cairn/"+kind, filepath.Join(c.Dir, id), `"500G"`, `"2G"`, `rack = "r1"`, fmt.Sprintf("rack = %q", RackOf(n))).Replace(text)
	for from, to := range c.Ports {
		text = strings.ReplaceAll(text, from, to)
	}
	file := filepath.Join(c.Dir, id+".toml")
	if err := os.MkdirAll(filepath.Join(c.Dir, id), 0o700); err != nil {
		c.T.Fatal(err)
	}
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		c.T.Fatal(err)
	}
	if r := Run(c.T, c.Program, "config", "check", file); r.Status != 0 {
		c.T.Fatalf("%s made for %s: %s\n%s", sample, id, r.Err, text)
	}
	return file
}

// RackOf returns the rack of host n. Hosts 3 and 4 share a rack.
func RackOf(n int) string { return fmt.Sprintf("r%d", min(n, 3)) }
