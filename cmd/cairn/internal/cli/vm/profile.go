// This file implements the flags --profile and --timezone.

package vm

import (
	"cmp"
	"os"
	"strings"

	"github.com/spf13/pflag"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/vmhook/machine"
)

func registerProfile(f *pflag.FlagSet, vm *pb.VM) {
	f.StringVar(&vm.Profile, "profile", "", "guest profile: windows for Hyper-V enlightenments, a generation ID and a clock in local time, or none")
	f.StringVar(&vm.Timezone, "timezone", "", "time zone of the hardware clock, such as Europe/Paris (default: UTC, or this machine's with --profile windows)")
}

// completeProfile turns the flags' values into those of a definition.
func completeProfile(vm *pb.VM) {
	if vm.Profile == "none" {
		vm.Profile = ""
	}
	if vm.Profile == state.ProfileWindows {
		vm.Timezone = cmp.Or(vm.Timezone, localTimezone())
	}
}

// localTimezone returns the name of this machine's time zone, or UTC if it has none.
func localTimezone() string {
	link, _ := os.Readlink("/etc/localtime") // it may be missing, or a copy
	name := strings.TrimPrefix(cmp.Or(os.Getenv("TZ"), link), ":")
	if _, below, found := strings.Cut(name, "zoneinfo/"); found {
		name = below
	}
	if _, err := machine.LoadTimezone(name); err != nil || name == "" {
		return "UTC"
	}
	return name
}
