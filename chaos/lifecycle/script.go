package lifecycle

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cairnstore/cairn/proto/status"
)

// A Script is one round as text: the shape of its cluster, then one step on each line.
//
//	cluster 4 3 2 1G                    hosts, metadata nodes, stores of each host, their size
//	create v1 128M 3 default
//	rekey v1 second ! kill 2 1ms repeat  interrupted 1 ms after its second call, then run again
//
// Volumes, snapshots and backups keep the name of the step that made them, also after a rename.
// A step whose subject does not exist is skipped, so any subset of a script is a script.
type Script struct {
	Shape Shape
	Steps []Step
}

// Shape is the cluster that a round starts with.
type Shape struct {
	Hosts, Metas, Stores int
	StoreSize            string // of three stores, the second has twice this size and the third four times
}

// A Step is a command, a machine event, or a write of a guest.
type Step struct {
	Op        string
	Args      []string
	Interrupt *Interrupt // nil: the command runs to its end
}

// An Interrupt cuts a command short at one of its calls to a daemon.
type Interrupt struct {
	How    string // one of interruptions
	Call   int    // counted from 1
	After  time.Duration
	Repeat bool // the command is run again; otherwise it is abandoned
}

// The ways to interrupt a command.
const (
	ctrlC     = "ctrl-c"     // SIGINT
	kill      = "kill"       // SIGKILL
	lostReply = "lost-reply" // the daemon gets the call, and the connection breaks instead of the reply
	crash     = "crash"      // the daemon that got the call is killed, and started again
)

var interruptions = []string{ctrlC, kill, lostReply, crash}

// String returns the step's line in a script.
func (s Step) String() string {
	line := strings.Join(append([]string{s.Op}, s.Args...), " ")
	if i := s.Interrupt; i != nil {
		then := "abandon"
		if i.Repeat {
			then = "repeat"
		}
		line += fmt.Sprintf(" ! %s %d %dus %s", i.How, i.Call, i.After.Microseconds(), then)
	}
	return line
}

// String returns the text that ParseScript reads.
func (s Script) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "cluster %d %d %d %s\n", s.Shape.Hosts, s.Shape.Metas, s.Shape.Stores, s.Shape.StoreSize)
	for _, step := range s.Steps {
		fmt.Fprintln(&b, step)
	}
	return b.String()
}

// MaxScript is the size of the largest script file, in bytes.
const MaxScript = 1 << 20

// ParseScript reads a script. An error (status.Invalid) names the line.
func ParseScript(text string) (s Script, err error) {
	for i, line := range strings.Split(text, "\n") {
		line, _, _ = strings.Cut(line, "#")
		words := strings.Fields(line)
		switch {
		case len(words) == 0:
			continue
		case s.Shape.Hosts == 0:
			s.Shape, err = parseShape(words)
		default:
			var step Step
			step, err = parseStep(words)
			s.Steps = append(s.Steps, step)
		}
		if err != nil {
			return Script{}, status.Errorf(status.Invalid, "line %d, %q: %w", i+1, strings.Join(words, " "), err)
		}
	}
	if s.Shape.Hosts == 0 {
		return Script{}, status.Errorf(status.Invalid, "the script is empty: %s", shapeUsage)
	}
	return s, nil
}

const shapeUsage = `a script begins with "cluster HOSTS METAS STORES SIZE": 1 to 8 hosts, 1 or 3 metadata nodes and no more than hosts, and 1 to 3 stores on each host`

func parseShape(words []string) (s Shape, err error) {
	if len(words) == 5 && words[0] == "cluster" && argSize.valid(words[4]) {
		s = Shape{Hosts: number(words[1]), Metas: number(words[2]), Stores: number(words[3]), StoreSize: words[4]}
	}
	if s.Hosts < s.Metas || s.Hosts > 8 || s.Metas != 1 && s.Metas != 3 || s.Stores < 1 || s.Stores > unequalStores {
		return Shape{}, fmt.Errorf("%s", shapeUsage)
	}
	return s, nil
}

func parseStep(words []string) (s Step, err error) {
	if i := slices.Index(words, "!"); i > 0 {
		if s.Interrupt, err = parseInterrupt(words[i+1:]); err != nil {
			return s, err
		}
		words = words[:i]
	}
	s.Op, s.Args = words[0], words[1:]
	op := operationNamed(s.Op)
	if op == nil {
		return s, fmt.Errorf("unknown step; the steps are %s", strings.Join(operationNames(), ", "))
	}
	if s.Interrupt != nil && op.plan == nil {
		return s, fmt.Errorf("only a step that is a single command can be interrupted")
	}
	if !slices.EqualFunc(op.args, s.Args, argument.valid) {
		return s, fmt.Errorf("write it as %q", op.usage())
	}
	return s, nil
}

func parseInterrupt(words []string) (*Interrupt, error) {
	if len(words) == 4 && slices.Contains(interruptions, words[0]) && number(words[1]) > 0 && (words[3] == "repeat" || words[3] == "abandon") {
		if after, err := time.ParseDuration(words[2]); err == nil && after >= 0 {
			return &Interrupt{How: words[0], Call: number(words[1]), After: after, Repeat: words[3] == "repeat"}, nil
		}
	}
	return nil, fmt.Errorf(`write an interruption as "! %s CALL DELAY repeat|abandon"`, strings.Join(interruptions, "|"))
}

// number is the value of a decimal number that is not negative, or -1.
func number(s string) int {
	n, err := strconv.ParseUint(s, 10, 31)
	if err != nil {
		return -1
	}
	return int(n)
}
