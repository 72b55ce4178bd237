// This file implements `cairn csi`.

package device

import (
	"errors"
	"fmt"
	"os"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/csi"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/device"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
)

// CSI returns `cairn csi`.
func CSI(c *command.Cluster) *cobra.Command {
	cfg := csi.Config{}
	var controller bool
	var format string
	cmd := &cobra.Command{
		Use:   "csi",
		Short: "Run the Kubernetes CSI driver",
		Long: `Run the Container Storage Interface (CSI) driver for Kubernetes. The controller needs a login with
the operator role. A node needs the device service ("cairn device serve") on its machine.
That service keeps the volumes open, so you can restart the driver at any time.`,
		Example: "  cairn csi --controller --endpoint unix:///csi/csi.sock\n  cairn csi --node worker-1 --endpoint unix:///csi/csi.sock",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) (err error) {
			if !controller && cfg.Node == "" {
				return command.Usagef("give --controller, --node or both")
			}
			if cfg.DeleteLostPods && !controller {
				return command.Usagef("--delete-lost-pods needs --controller")
			}
			if cfg.Keep < 0 || cfg.Keep > csi.MaxKeep {
				return command.Usagef("--keep must be between 0 and a year")
			}
			cfg.Log = command.Log(format)
			if controller {
				s, err := c.Connect()
				if err != nil {
					return err
				}
				defer func() { err = errors.Join(err, s.Meta.Close()) }()
				s.Say = func(format string, args ...any) { cfg.Log.Info(fmt.Sprintf(format, args...)) }
				cfg.Cluster = s
			}
			return csi.Run(cmd.Context(), cfg, func() { fmt.Println("ready") })
		},
	}
	f := cmd.Flags()
	f.StringVar(&cfg.Endpoint, "endpoint", os.Getenv("CSI_ENDPOINT"), "socket to listen on, such as unix:///csi/csi.sock (CSI_ENDPOINT)")
	f.BoolVar(&controller, "controller", false, "run the CSI controller service")
	f.BoolVar(&cfg.DeleteLostPods, "delete-lost-pods", false, "with --controller: delete the terminating pods of a node that is out of service at once, if they use cairn volumes")
	f.StringVar(&cfg.Node, "node", "", "node name; runs the CSI node service")
	f.StringVar(&cfg.Device, "service", device.DefaultDir(), "directory of this machine's device service")
	f.StringVar(&format, "log-format", "text", "log format: text or json")
	units.SpanVar(f, &cfg.Keep, "keep", command.Keep, "period during which a deleted claim can be undeleted, unless its StorageClass sets keep")
	cmd.AddCommand(csiPV(c), csiUndelete(c))
	return cmd
}
