// This file defines the operations on a VM's CD-ROM drives.

package api

import (
	"context"
	"net/http"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/proto/pb"
)

type discEjection struct {
	named
	Drive string `json:"drive,omitempty" sample:"cdrom1" doc:"drive, such as cdrom1; default: the only drive with a disc"`
}

type discInsertion struct {
	named
	Image string `json:"image" doc:"ISO image to insert"`
	Drive string `json:"drive,omitempty" sample:"cdrom1" doc:"drive, such as cdrom1; default: the first empty drive, or the only drive"`
}

var changeDisc = []rpc{commandRPC(&pb.Command_AssembleVm{AssembleVm: &pb.AssembleVM{}})}

var insertDisc = mutate(http.MethodPost, "/vms/{name}/cdrom/insert", "insertDisc", "Insert an ISO image into a VM's CD-ROM drive, even while the VM is running", changeDisc,
	func(in discInsertion) []string {
		return appendIf([]string{"vm", "cdrom", "insert", in.Name, in.Image}, in.Drive != "", "--drive", in.Drive)
	},
	func(ctx context.Context, s *admin.Session, in discInsertion) (none, error) {
		return none{}, s.VMs().InsertDisc(ctx, in.Name, in.Drive, in.Image)
	})

var ejectDisc = mutate(http.MethodPost, "/vms/{name}/cdrom/eject", "ejectDisc", "Eject a disc from a VM's CD-ROM drive", changeDisc,
	func(in discEjection) []string {
		return appendIf([]string{"vm", "cdrom", "eject", in.Name}, in.Drive != "", "--drive", in.Drive)
	},
	func(ctx context.Context, s *admin.Session, in discEjection) (none, error) {
		return none{}, s.VMs().EjectDisc(ctx, in.Name, in.Drive)
	})
