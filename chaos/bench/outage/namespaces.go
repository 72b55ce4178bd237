// This file runs the outages in their own namespaces, where it can change the boot ID.

package outage

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// bootID is the kernel's boot ID file.
const bootID = "/proc/sys/kernel/random/boot_id"

// reboot gives every process that starts from now on a new boot ID. It uses a scratch file in dir,
// which must outlive those processes.
func reboot(dir, id string) error {
	file := filepath.Join(dir, "boot_id")
	if err := os.WriteFile(file, []byte(id+"\n"), 0o644); err != nil {
		return fmt.Errorf("cannot write the new boot ID: %w", err)
	}
	now, err := os.ReadFile(bootID)
	if err != nil {
		return fmt.Errorf("cannot read the boot ID: %w", err)
	}
	if string(now) == id+"\n" {
		return nil // the rewritten file is already mounted
	}
	err = unix.Mount(file, bootID, "", unix.MS_BIND, "")
	if errors.Is(err, unix.ENOENT) && unix.Unmount(bootID, unix.MNT_DETACH) == nil { // the deleted file of an earlier outage
		err = unix.Mount(file, bootID, "", unix.MS_BIND, "")
	}
	if err != nil {
		return fmt.Errorf("cannot mount the new boot ID on %s: %w", bootID, err)
	}
	return nil
}
