// This file finds the QEMU processes of a round, and talks to the guest in bootsector/guest.asm.

package lifecycle

import (
	"bufio"
	_ "embed"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
)

//go:embed bootsector/guest.bin
var bootSector []byte

// guestDisk returns the contents of a guest's first disk.
func guestDisk(deaf bool) []byte {
	const buttonMask = 508
	disk := make([]byte, 1<<20)
	if copy(disk, bootSector); deaf {
		clear(disk[buttonMask : buttonMask+2])
	}
	return disk
}

// A qemu is a process as the kernel lists it, whatever the daemons believe.
type qemu struct {
	pid      int
	vm, host string
	dir      string // of its sockets
	memory   uint64
}

var memoryOption = regexp.MustCompile("\x00-m\x00size=([0-9]+)k")

// qemus lists the QEMU processes of the cluster's hosts, including hosts that it has forgotten.
func (c *site) qemus() (out []qemu) {
	pidfile := regexp.MustCompile("\x00-pidfile\x00(" + regexp.QuoteMeta(c.dir) + "/([^/]+)/lib/host/vm/([^/]+))/")
	files, _ := filepath.Glob("/proc/[0-9]*/cmdline") // the pattern is valid
	for _, file := range files {
		line, _ := os.ReadFile(file) // empty if the process has exited
		at, size := pidfile.FindSubmatch(line), memoryOption.FindSubmatch(line)
		if at != nil && size != nil {
			const slack = 1<<20 - 1 // an emulated guest gets a few KiB more than its VM has
			out = append(out, qemu{pid: number(filepath.Base(filepath.Dir(file))), dir: string(at[1]), host: string(at[2]), vm: string(at[3]), memory: uint64(number(string(size[1]))) << 10 &^ slack})
		}
	}
	return out
}

// Kinds of PCI devices.
const (
	diskDevice = "disk"
	nicDevice  = "NIC"
)

var deviceKinds = map[uint32]string{0x10421af4: diskDevice, 0x10011af4: diskDevice, 0x10411af4: nicDevice, 0x10001af4: nicDevice, 0x10d38086: nicDevice}

// An answer is what a guest says about itself.
type answer struct {
	errors  uint32              // of its disk, since its boot
	counter uint32              // on its disk
	boot    uint32              // that counter at its boot
	machine string              // its CPU, its UUID, and the PCI devices that no command adds or removes
	devices map[string][]string // the addresses of the others, by kind
}

// answerWait is how long a guest has for one answer. One that is still booting misses the question.
const answerWait = 2 * time.Second

// ask has the guest write to its disk and describe itself.
func (q qemu) ask() (answer, error) {
	conn, err := net.DialTimeout("unix", filepath.Join(q.dir, "console.sock"), answerWait)
	if err != nil {
		return answer{}, err
	}
	defer conn.Close()
	if err = conn.SetDeadline(time.Now().Add(answerWait)); err == nil {
		_, err = conn.Write([]byte{'?'})
	}
	for lines := bufio.NewReader(conn); err == nil; {
		var line string
		if line, err = lines.ReadString('\n'); err == nil && strings.Contains(line, "=") {
			return parseAnswer(line[strings.LastIndex(line, "=")+1:])
		}
	}
	return answer{}, err
}

func parseAnswer(line string) (answer, error) {
	const head = 9
	var n []uint32
	for word := range strings.FieldsSeq(line) {
		v, err := strconv.ParseUint(word, 16, 32)
		if err != nil {
			return answer{}, err
		}
		n = append(n, uint32(v))
	}
	if len(n) < head || (len(n)-head)%2 != 0 {
		return answer{}, fmt.Errorf("incomplete answer %q", line)
	}
	a := answer{errors: n[0], counter: n[1], boot: n[1] - n[2], machine: fmt.Sprintf("CPU %08x, UUID %08x, PCI", n[3:5], n[5:head]), devices: map[string][]string{}}
	for d := range slices.Chunk(n[head:], 2) {
		address := fmt.Sprintf("%02x:%02x.%d", d[0]>>16&0xff, d[0]>>11&0x1f, d[0]>>8&7)
		if kind := deviceKinds[d[1]]; kind != "" {
			a.devices[kind] = append(a.devices[kind], address)
		} else {
			a.machine += fmt.Sprintf(" %s=%04x:%04x", address, d[1]&0xffff, d[1]>>16)
		}
	}
	return a, nil
}
