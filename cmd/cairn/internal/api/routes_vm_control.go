// This file defines the operations that change a VM's settings, pause it, and read from its guest.

package api

import (
	"bytes"
	"cmp"
	"context"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/vmops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/vmhook/machine"
)

// anyLibvirt is a version that understands nothing optional. This node's own libvirtd is irrelevant.
const anyLibvirt = "1.0.0"

// Text is a log or a document.
type Text struct {
	_ struct{} `doc:"a log or a document"`

	Text string `json:"text" doc:"the text"`
}

// ProgramResult is the outcome of a program in a guest.
type ProgramResult struct {
	_ struct{} `doc:"the outcome of a program in a guest"`

	Exit      int32  `json:"exitStatus" doc:"its exit status"`
	Signal    int32  `json:"signal" doc:"the signal that ended it, or 0"`
	Stdout    []byte `json:"stdout" doc:"the first 256 KiB of its standard output"`
	Stderr    []byte `json:"stderr" doc:"the first 256 KiB of its standard error"`
	Truncated bool   `json:"truncated" doc:"whether there was more output"`
}

// maxGuestOutput is how much of a log, or of each output of a program, is returned.
const maxGuestOutput = 256 << 10

var vmControlOps = []op{
	mutate(http.MethodPost, "/vms/{name}", "setVM", "Change a VM, immediately where possible and otherwise at its next start", putVM,
		setVMCommandLine, do(vmops.VMs, vmops.VMService.Update)),
	mutate(http.MethodPost, "/vms/{name}/pause", "pauseVM", "Pause a VM, keeping its memory", []rpc{hostRPC("PauseVM")},
		withFlags[named]("vm pause {Name}"), byName(vmops.VMs, vmops.VMService.Pause)),
	mutate(http.MethodPost, "/vms/{name}/resume", "resumeVM", "Resume a paused VM", []rpc{hostRPC("ResumeVM")},
		withFlags[named]("vm resume {Name}"), byName(vmops.VMs, vmops.VMService.Resume)),
	mutate(http.MethodPost, "/vms/{name}/reset", "resetVM", "Hard-reset a VM", []rpc{hostRPC("RebootVM")},
		withFlags[named]("vm reset {Name}"), byName(vmops.VMs, vmops.VMService.Reset)),
	get("/vms/{name}/log", "vmLog", "Show the end of a VM's serial console log, or of QEMU's", []rpc{hostRPC("VMLog")}, withFlags[vmops.ReadVMLog]("vm logs {VM}"),
		func(ctx context.Context, s *admin.Session, in vmops.ReadVMLog) (Text, error) {
			var log bytes.Buffer
			err := vmops.VMs(s).Log(ctx, in, &machine.Text{To: &log})
			log.Next(max(0, log.Len()-maxGuestOutput))
			return Text{Text: strings.ToValidUTF8(log.String(), "")}, err
		}),
	mutate(http.MethodPost, "/vms/{name}/exec", "execInVM", "Run a program in a VM through the guest agent", []rpc{hostRPC("ExecVM")},
		func(in vmops.ExecInVM) []string { // other users see the line, and the arguments may be secret
			if len(in.Argv) > 1 {
				in.Argv = []string{in.Argv[0], "ARGUMENTS"}
			}
			return slices.Concat(request.Words("vm exec {VM}", &in), []string{"--"}, in.Argv)
		}, execInVM),
	get("/vms/{name}/xml", "vmXML", "Show a VM as libvirt domain XML that uses the same volumes", seeVMs,
		withFlags[vmops.MachineXML]("vm xml {Name}"),
		func(ctx context.Context, s *admin.Session, in vmops.MachineXML) (Text, error) {
			in.Libvirt = cmp.Or(in.Libvirt, anyLibvirt)
			text, err := vmops.VMs(s).LibvirtXML(ctx, in)
			return Text{Text: text}, err
		}),
}

func execInVM(ctx context.Context, s *admin.Session, in vmops.ExecInVM) (*ProgramResult, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Duration(in.TimeoutMs)*time.Millisecond+readWait)
	defer cancel()
	rep, err := vmops.VMs(s).Exec(ctx, in)
	if err != nil && !rep.GetWithheld() {
		return nil, err
	}
	first := func(b []byte) []byte { return append([]byte{}, b[:min(len(b), maxGuestOutput)]...) } // the task keeps it
	return &ProgramResult{Exit: int32(rep.Exit), Signal: int32(rep.Signal), Stdout: first(rep.Out), Stderr: first(rep.Err),
		Truncated: rep.Withheld || max(len(rep.Out), len(rep.Err)) > maxGuestOutput}, nil
}
