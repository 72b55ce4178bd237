package lifecycle

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/proto/pb"
)

func TestBootSectorMatchesItsSource(t *testing.T) {
	testenv.Programs(t, "x86_64-linux-gnu-as", "x86_64-linux-gnu-ld")
	object, binary := filepath.Join(t.TempDir(), "guest.o"), filepath.Join(t.TempDir(), "guest.bin")
	for _, args := range [][]string{
		{"x86_64-linux-gnu-as", "--32", "-o", object, "bootsector/guest.asm"},
		{"x86_64-linux-gnu-ld", "-m", "elf_i386", "-Ttext", "0x7c00", "-e", "0x7c00", "--oformat", "binary", "-o", binary, object},
	} {
		if out, err := exec.Command(args[0], args[1:]...).CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
	}
	if got, err := os.ReadFile(binary); err != nil || !bytes.Equal(got, bootSector) {
		t.Errorf("guest.bin is outdated (%v): rebuild it as guest.asm says", err)
	}
}

func TestAnswersOfAGuestAreJudged(t *testing.T) {
	const first = "0 5 1 c1 c2 1 2 3 4 80000000 29c08086 80010000 10421af4 80020000 10411af4"
	vm := &pb.VM{Volume: "v", Nics: []*pb.NIC{{Name: "nic0"}}}
	for line, broken := range map[string]rule{
		"0 6 2 c1 c2 1 2 3 4 80000000 29c08086 80010000 10421af4 80020000 10411af4": "",
		"0 6 1 c1 c2 1 2 3 4 80000000 29c08086 80010000 10421af4 80020000 10411af4": uptime,
		"1 6 2 c1 c2 1 2 3 4 80000000 29c08086 80010000 10421af4 80020000 10411af4": data,
		"0 6 2 c1 ff 1 2 3 4 80000000 29c08086 80010000 10421af4 80020000 10411af4": hardware,
		"0 6 2 c1 c2 1 2 3 9 80000000 29c08086 80010000 10421af4 80020000 10411af4": hardware,
		"0 6 2 c1 c2 1 2 3 4 80000000 29c08086 80010000 10421af4 80030000 10411af4": hardware,
		"0 6 2 c1 c2 1 2 3 4 80000000 29c08086 80010000 10421af4":                   hardware,
	} {
		g := &guest{mayRestart: true, addresses: map[string][]string{}}
		hear := func(line string) error {
			a, err := parseAnswer(line)
			if err != nil {
				t.Fatal(err)
			}
			return g.accept(a, vm, 1)
		}
		if err := hear(first); err != nil {
			t.Fatal(err)
		}
		if err := hear(line); (err == nil) != (broken == "") || err != nil && ruleOf(err) != broken {
			t.Errorf("%s: %v, want a violation of %q", line, err, broken)
		}
	}
}
