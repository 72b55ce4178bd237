// This file defines the operations that create a VM and change its cloud-init seed.

package api

import (
	"cmp"
	"context"
	"net/http"
	"reflect"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/vmops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/proto/pb"
)

type seedChange struct {
	named
	vmops.SeedChange
}

var vmCreateOps = []op{
	mutate(http.MethodPost, "/vms", "createVM", "Create a VM; without a volume or an image, it boots from the first of its disks", putVM,
		func(in vmops.CreateVM) []string {
			if in = normalizeVM(in); in.Profile != nil { // the command would use its machine's time zone
				in.Timezone = cmp.Or(in.Timezone, new("UTC"))
			}
			return withSeedFiles(request.Words("vm create {Name}", &in), in.SeedChange)
		},
		viewVM(func(s vmops.VMService, ctx context.Context, in vmops.CreateVM) (*pb.VM, error) {
			return s.Create(ctx, normalizeVM(in))
		})),
	mutate(http.MethodPost, "/vms/{name}/cloud-init", "setCloudInit", "Replace a VM's SSH keys or user data, from the guest's next boot", []rpc{hostRPC("RenewSeed")},
		func(in seedChange) []string { return withSeedFiles([]string{"vm", "set", in.Name}, in.SeedChange) },
		func(ctx context.Context, s *admin.Session, in seedChange) (none, error) {
			return none{}, vmops.VMs(s).Update(ctx, vmops.SetVM{VM: in.Name, SeedChange: in.SeedChange})
		}),
}

// normalizeVM applies two rules that only the API has: an empty or zero field selects the default, and the
// disks may include the first one.
func normalizeVM(in vmops.CreateVM) vmops.CreateVM {
	for o := range request.Options(&in) {
		if v := reflect.Indirect(o.Value); v.IsValid() && (v.IsZero() || v.Kind() == reflect.Slice && v.Len() == 0) {
			o.Value.SetZero()
		}
	}
	if in.Image+in.Volume == "" && len(in.Disks) > 0 {
		in.Volume, in.Disks = in.Disks[0], in.Disks[1:]
	}
	return in
}

func setVMCommandLine(in vmops.SetVM) []string {
	return withSeedFiles(request.Words("vm set {VM}", &in), in.SeedChange)
}

// withSeedFiles names files in place of a seed's content, which may be secret.
func withSeedFiles(line []string, content vmops.SeedChange) []string {
	if content.Keys != nil {
		line = append(line, "--ssh-key", "keys.pub")
	}
	if content.UserData != nil {
		line = append(line, "--user-data", "user-data.yaml")
	}
	return line
}
