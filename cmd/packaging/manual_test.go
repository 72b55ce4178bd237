package packaging_test

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// fencedBlocks returns the shell commands in each fenced block between a heading of a how-to page and
// the next heading: all of an sh block, and the lines after a prompt in any other.
func fencedBlocks(t *testing.T, page, heading string) (blocks []string) {
	t.Helper()
	text, err := os.ReadFile("../../docs/how-to/" + page)
	must(t, err)
	var section, fence, block string
	for line := range strings.Lines(strings.ReplaceAll(string(text), "\\\n", "")) {
		line = strings.TrimSpace(line)
		switch {
		case fence == "" && strings.HasPrefix(line, "#"):
			section = strings.TrimLeft(line, "# ")
		case fence == "" && strings.HasPrefix(line, "```"):
			fence, block = line, ""
		case line == "```":
			if fence = ""; section == heading && block != "" {
				blocks = append(blocks, block)
			}
		case fence == "```sh", strings.HasPrefix(line, "$ "):
			block += strings.TrimPrefix(line, "$ ") + "\n"
		}
	}
	if len(blocks) == 0 {
		t.Fatalf("%s has no commands under the heading %q", page, heading)
	}
	return blocks
}

var (
	// plainCommand matches one call of a program that is no editor, without a redirection.
	plainCommand = regexp.MustCompile(`^((\S*/)?cairn|systemctl|apt-get|dpkg-deb|ip|sysctl)( ([^'<>|;&$]|'[^'<>]*')*)?( \| head -n 1)?$`)
	editing      = regexp.MustCompile(`\b(edit|sed|tee)\b|\.toml\b|/etc/`)
)

func mayEditFile(command string) bool {
	return !plainCommand.MatchString(command) || editing.MatchString(command)
}

func TestMayEditFile(t *testing.T) {
	for command, want := range map[string]bool{
		"cairn store add /dev/sdb":                          false,
		"new/cairn upgrade --exec 'scp a b: && ssh b dpkg'": false,
		"vi host.toml": true,
		"cairn config sample cairn-host.service > unit": true,
		"cairn status && cp a b":                        true,
		"cairn upgrade --exec 'ssh b sed -i 1d file'":   true,
		"systemctl edit cairn-host":                     true,
	} {
		if got := mayEditFile(command); got != want {
			t.Errorf("mayEditFile(%q) = %v", command, got)
		}
	}
}

// procedure is the commands under one heading of a how-to page. The test says only on which machine
// each of them runs.
type procedure struct {
	t        *testing.T
	name     string
	commands []string
	done     int // how many of them have run
}

// follow opens a procedure. The test fails if a command may edit a file, or is left out.
func follow(t *testing.T, page, heading string) *procedure {
	t.Helper()
	p := &procedure{t: t, name: page + ", " + heading}
	for line := range strings.Lines(strings.Join(fencedBlocks(t, page, heading), "")) {
		command, _, _ := strings.Cut(line, " #")
		if command = strings.TrimSpace(command); mayEditFile(command) {
			t.Fatalf("%s: this may edit a file by hand: %s", p.name, command)
		}
		p.commands = append(p.commands, command)
	}
	t.Cleanup(func() {
		if !t.Failed() && p.done < len(p.commands) {
			t.Errorf("%s: the test left out %q", p.name, p.commands[p.done:])
		}
	})
	return p
}

// next runs the next command, which must contain some words, and returns its output. fill has pairs
// of a placeholder and its value.
func (p *procedure) next(m *machine, words string, fill ...string) string {
	p.t.Helper()
	if p.done == len(p.commands) || !strings.Contains(p.commands[p.done], words) {
		p.t.Fatalf("%s: expected a command with %q, but the page continues with %q", p.name, words, p.commands[p.done:])
	}
	p.done++
	return p.run(m, strings.NewReplacer(fill...).Replace(p.commands[p.done-1]))
}

// rest runs all remaining commands.
func (p *procedure) rest(m *machine) {
	p.t.Helper()
	for p.done < len(p.commands) {
		p.next(m, "")
	}
}

// again repeats an earlier command.
func (p *procedure) again(m *machine, words string) string {
	p.t.Helper()
	i := slices.IndexFunc(p.commands[:p.done], func(c string) bool { return strings.Contains(c, words) })
	if i < 0 {
		p.t.Fatalf("%s: no earlier command has %q", p.name, words)
	}
	return p.run(m, p.commands[i])
}

func (p *procedure) run(m *machine, command string) string {
	p.t.Helper()
	out := m.run(command)
	p.t.Logf("%s# %s\n%s", m.name, command, out)
	return out
}

// token returns the placeholder of a join token, and the token in a command's output.
func token(out string) []string {
	return []string{"cairn-join-2-…", regexp.MustCompile(`cairn-join-2-[\w-]+`).FindString(out)}
}
