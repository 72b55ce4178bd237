package volume_test

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

var update = flag.Bool("update", false, "regenerate the transcripts in testdata")

// TestTranscripts replays the transcripts in testdata. Each illustrates a part of the protocol with
// real engines, real stores and the real metadata state. A transcript is a script in which each
// command is followed by a line "----" and the messages that it caused. To regenerate them:
//
//	go test ./chunk/volume -run TestTranscripts -update
func TestTranscripts(t *testing.T) {
	files, err := filepath.Glob("testdata/*.txt")
	if err != nil || len(files) == 0 {
		t.Fatalf("there are no transcripts: %v", err)
	}
	for _, file := range files {
		t.Run(strings.TrimSuffix(filepath.Base(file), ".txt"), func(t *testing.T) {
			b, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			got := replay(newStage(t), string(b))
			if *update {
				if err := os.WriteFile(file, []byte(got), 0o644); err != nil {
					t.Fatal(err)
				}
			} else if got != string(b) {
				t.Errorf("%s has changed. If that is right: go test ./chunk/volume -run TestTranscripts -update\n%s", file, got)
			}
		})
	}
}

// copySwitch is a budget that allows all background copies or none.
type copySwitch struct {
	wait    bool
	charged int // bytes
}

func (c *copySwitch) Take(_ time.Duration, n int) bool {
	c.charged += n
	return !c.wait
}

// replay runs the commands of a script and inserts the output of each below it.
func replay(s *stage, script string) string {
	var out strings.Builder
	lines := strings.SplitAfter(script, "\n")
	for i := 0; i < len(lines); i++ {
		out.WriteString(lines[i])
		cmd := strings.TrimSpace(lines[i])
		if cmd == "" || strings.HasPrefix(cmd, "#") {
			continue
		}
		if i+1 < len(lines) && strings.TrimSpace(lines[i+1]) == "----" { // skip the previous output
			for i++; i+1 < len(lines) && strings.TrimSpace(lines[i+1]) != ""; {
				i++
			}
		}
		fmt.Fprintf(&out, "----\n%s", s.do(strings.Fields(cmd)))
	}
	return out.String()
}

// do runs one command and returns the messages exchanged until the cluster is idle.
func (s *stage) do(words []string) string {
	s.t.Helper()
	s.began = s.now
	arg := func(i int) string {
		if i >= len(words) {
			s.t.Fatalf("%q lacks a word", words)
		}
		return words[i]
	}
	switch words[0] {
	case "quietly": // COMMAND: run it without output, because another transcript shows it
		s.do(words[1:])
		return ""
	case "attach": // HOST: its gateway becomes the writer, taking over if necessary
		s.attach(s.gate(arg(1)))
	case "write", "read", "flush": // HOST [BLOCK [LETTER]]
		s.client(s.gate(arg(1)), words[0], words[2:])
	case "snapshot": // HOST NAME [BLOCK LETTER]: the block is written during the freeze
		s.snapshot(s.gate(arg(1)), arg(2), words[3:])
	case "hand-over": // HOST HOST
		s.handOver(s.gate(arg(1)), s.gate(arg(2)))
	case "kill": // HOST...: the gateway's process
		s.gate(arg(1)).kill()
	case "freeze": // STORE...: its requests are held until it is thawed
		s.freeze(words[1:], true)
	case "thaw": // STORE...
		s.freeze(words[1:], false)
	case "stop": // STORE: its process ends
		s.server(arg(1)).stop()
	case "start": // STORE
		s.server(arg(1)).start()
	case "copies": // wait, or continue
		s.copies.wait = arg(1) == "wait"
	case "wait": // DURATION
		d, err := time.ParseDuration(arg(1))
		if err != nil {
			s.t.Fatal(err)
		}
		s.pass(d)
	default:
		s.t.Fatalf("there is no command %q", words[0])
	}
	s.untilQuiet()
	return s.told()
}
