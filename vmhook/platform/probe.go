// This file asks QEMU for its version and machine types.

package platform

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os/exec"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/cairnstore/cairn/internal/lazy"
	"github.com/cairnstore/cairn/proto/pb"
)

// oldestQEMU is the first version with every option that cairn uses, such as NBD's open-timeout.
var oldestQEMU = []int{7, 0}

// probeWait limits a probe, which normally takes a tenth of a second.
const probeWait = 30 * time.Second

// Probe returns what this system can run with the accelerator that accel names, which is asked only
// if QEMU is installed. If QEMU fails, the result has that as its problem and retry is true.
func (s System) Probe(ctx context.Context, accel func() string) (p *pb.HostPlatform, retry bool) {
	p = &pb.HostPlatform{}
	for _, kind := range []string{UEFI, SecureUEFI} {
		if _, err := s.FindFirmware(kind); err == nil {
			p.Firmware = append(p.Firmware, kind)
		}
	}
	_, err := FindTPM()
	p.Tpm = err == nil
	if p.QemuPath, err = s.FindQEMU(); err != nil {
		p.Problem = err.Error()
		return p, false
	}
	p.Accelerator = accel()
	if err := ask(ctx, p); err != nil {
		p.Problem = fmt.Sprintf("QEMU at %s does not work: %.300v", p.QemuPath, err)
		return p, true
	}
	return p, false
}

// ask runs QEMU without a machine and fills in its answers.
func ask(ctx context.Context, p *pb.HostPlatform) error {
	ctx, cancel := context.WithTimeout(ctx, probeWait)
	defer cancel()
	accel := p.Accelerator
	if accel == "tcg" {
		accel += ",tb-size=1" // it translates nothing
	}
	cmd := exec.CommandContext(ctx, p.QemuPath, "-no-user-config", "-nodefaults", "-display", "none", "-machine", "none", "-accel", accel, "-qmp", "stdio")
	var stderr bytes.Buffer
	cmd.Env, cmd.Stderr, cmd.WaitDelay = []string{}, &stderr, time.Second
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL} // it ignores the end of its input
	runtime.LockOSThread()                                             // the signal is sent when the starting thread ends
	defer runtime.UnlockOSThread()
	in, inErr := cmd.StdinPipe()
	out, outErr := cmd.StdoutPipe()
	if err := errors.Join(inErr, outErr); err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	defer context.AfterFunc(ctx, func() { _ = out.Close() })() // a wrapper script's child may hold the pipe
	m := monitor{json.NewEncoder(in), json.NewDecoder(io.LimitReader(out, answersMax))}
	err := m.describe(p)
	if m.call("quit", nil, nil) != nil {
		cancel()
	}
	exit := cmd.Wait()
	if err == nil {
		return nil
	}
	if last := strings.TrimSpace(stderr.String()); last != "" {
		return errors.New(last[strings.LastIndexByte(last, '\n')+1:])
	}
	return fmt.Errorf("%v (%v)", err, cmp.Or(exit, errors.New("it has exited")))
}

// answersMax limits the output that is read from QEMU.
const answersMax = 64 << 20

// monitor is a QMP connection with one command in flight.
type monitor struct {
	in  *json.Encoder
	out *json.Decoder
}

func (m monitor) call(command string, args, result any) error {
	request := map[string]any{"execute": command}
	if args != nil {
		request["arguments"] = args
	}
	if err := m.in.Encode(request); err != nil {
		return fmt.Errorf("%s: %w", command, err)
	}
	for {
		var reply struct {
			Return json.RawMessage
			Error  *struct{ Desc string }
		}
		switch err := m.out.Decode(&reply); {
		case err != nil:
			return fmt.Errorf("%s: %w", command, err)
		case reply.Error != nil:
			return fmt.Errorf("%s: %s", command, reply.Error.Desc)
		case reply.Return == nil: // the greeting, or an event
		case result == nil:
			return nil
		default:
			return json.Unmarshal(reply.Return, result)
		}
	}
}

func (m monitor) describe(p *pb.HostPlatform) error {
	var version struct {
		QEMU struct{ Major, Minor, Micro int }
	}
	if err := m.call("qmp_capabilities", nil, nil); err != nil {
		return err
	}
	if err := m.call("query-version", nil, &version); err != nil {
		return err
	}
	v := version.QEMU
	p.QemuVersion = fmt.Sprintf("%d.%d.%d", v.Major, v.Minor, v.Micro)
	if slices.Compare([]int{v.Major, v.Minor}, oldestQEMU) < 0 {
		p.Problem = fmt.Sprintf("QEMU %s at %s is not supported: install version %d.%d or newer", p.QemuVersion, p.QemuPath, oldestQEMU[0], oldestQEMU[1])
		return nil
	}
	var err error
	if p.MachineTypes, err = m.machineTypes(); err != nil {
		return err
	}
	if len(p.MachineTypes) == 0 {
		p.Problem = fmt.Sprintf("QEMU at %s has no q35 machine type: use a QEMU for x86-64", p.QemuPath)
		return nil
	}
	return m.describeCPUs(p)
}

// q35 matches the versioned machine types of upstream QEMU and of RHEL. Ubuntu has the former in
// addition to its own.
var q35 = lazy.Regexp(`^pc-q35-(?:rhel)?(\d+(?:\.\d+)+)$`)

// machineTypes returns the versioned q35 machine types, newest first.
func (m monitor) machineTypes() ([]string, error) {
	var machines []struct{ Name string }
	if err := m.call("query-machines", nil, &machines); err != nil {
		return nil, err
	}
	versions := map[string][]int{}
	for _, t := range machines {
		if match := q35().FindStringSubmatch(t.Name); match != nil {
			for part := range strings.SplitSeq(match[1], ".") {
				n, _ := strconv.Atoi(part) // the pattern allows only digits
				versions[t.Name] = append(versions[t.Name], n)
			}
		}
	}
	return slices.SortedFunc(maps.Keys(versions), func(a, b string) int {
		return cmp.Or(slices.Compare(versions[b], versions[a]), cmp.Compare(a, b))
	}), nil
}
