// Package cage starts a program that finds nothing of the host but what it is
// shown.
//
// Duty: a user of its own, no capabilities, namespaces without a network and
// with few files, a control group with limits. Layer: F1. It does not know what
// the program is; vmhook/machine says what QEMU needs.
//
// The program's namespaces are prepared from inside: Command starts this very
// program again, which does so in init and then becomes the other program. Most
// packages begin after this one, because it needs few itself: that saves some
// milliseconds of each start.
package cage

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"syscall"
)

// Cage says what a program may reach. The paths in it are the host's, and the
// program sees them at the same place.
type Cage struct {
	UID      int      // its user and group; 0: who runs this process, in a user namespace
	Read     []string // files and folders
	Write    []string // the same, not read-only
	Boot     []string // files, opened by OpenBoot
	BootDirs []string // for OpenBoot
	Dir      string   // it works in; "": the root
	Files    int      // it is given beyond its standard ones (exec.Cmd.ExtraFiles): it inherits no other
	Network  bool     // the host's, and then it ends with the thread that starts it
}

// self is what a process is called that is to enter a cage.
const self = "cairn-cage"

// Command returns the program's start in the cage. The caller may give it files, and
// must leave Path, Args, Env and SysProcAttr as they are.
func (c Cage) Command(program string, args ...string) (*exec.Cmd, error) {
	text, err := json.Marshal(c)
	if err != nil {
		return nil, err
	}
	cmd := exec.Command("/proc/self/exe")
	cmd.Args = append([]string{self, string(text), program}, args...)
	cmd.Env = []string{} // this process's may hold secrets
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Setsid:     true,
		Cloneflags: syscall.CLONE_NEWNS | syscall.CLONE_NEWNET | syscall.CLONE_NEWIPC | syscall.CLONE_NEWPID,
	}
	if c.Network {
		cmd.SysProcAttr.Cloneflags &^= syscall.CLONE_NEWNET
		cmd.SysProcAttr.Pdeathsig = syscall.SIGKILL
	}
	if c.UID == 0 {
		cmd.SysProcAttr.Cloneflags |= syscall.CLONE_NEWUSER
		cmd.SysProcAttr.UidMappings = []syscall.SysProcIDMap{{HostID: os.Getuid(), Size: 1}}
		cmd.SysProcAttr.GidMappings = []syscall.SysProcIDMap{{HostID: os.Getgid(), Size: 1}}
	}
	return cmd, nil
}

func init() {
	if len(os.Args) < 3 || os.Args[0] != self {
		return
	}
	var c Cage
	err := json.Unmarshal([]byte(os.Args[1]), &c)
	if err == nil {
		err = c.enter()
	}
	if err == nil {
		err = syscall.Exec(os.Args[2], os.Args[2:], os.Environ())
	}
	fmt.Fprintf(os.Stderr, "%s cannot be started apart from the rest of the host: %v\n", os.Args[2], err)
	os.Exit(1)
}
