// Package cage runs a program in a sandbox that exposes only selected parts of the host.
//
// The program gets its own user, no capabilities, namespaces with no network and few files, and a
// cgroup with limits. The package is independent of the program; vmhook/machine specifies what QEMU
// needs.
//
// The namespaces are set up from inside: Command re-executes the current binary, whose init
// function prepares them and then execs the target program. This package has few dependencies, so
// it is initialised before most others, which saves some milliseconds on each start.
package cage

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"syscall"
)

// Cage describes what a program may access. Its paths are host paths, and the program sees them at
// the same location.
type Cage struct {
	UID      int      // its user and group; 0: the current user, in a user namespace
	Read     []string // read-only files and directories
	Write    []string // writable files and directories
	Boot     []string // files, opened by OpenBoot
	BootDirs []string // for OpenBoot
	Dir      string   // working directory; "": the root
	Files    int      // number of extra descriptors (exec.Cmd.ExtraFiles); no others are inherited
	Network  bool     // share the host's network; the program then dies with the thread that started it

	PublicBoot bool // Boot is opened by OpenPublicBoot
}

// self is the argv[0] that tells the re-executed binary to enter a cage.
const self = "cairn-cage"

// Command returns a command that runs the program in the cage. The caller may add files but must
// not change Path, Args, Env or SysProcAttr.
func (c Cage) Command(program string, args ...string) (*exec.Cmd, error) {
	text, err := json.Marshal(c)
	if err != nil {
		return nil, err
	}
	cmd := exec.Command("/proc/self/exe")
	cmd.Args = append([]string{self, string(text), program}, args...)
	cmd.Env = []string{} // this process's environment may contain secrets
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
	fmt.Fprintf(os.Stderr, "cannot start %s in isolation: %v\n", os.Args[2], err)
	os.Exit(1)
}
