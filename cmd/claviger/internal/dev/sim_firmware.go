package dev

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/enclave/sim"
)

func simFirmwareCommand(s *cli.Streams) *cobra.Command {
	return historyCommand(s, &cobra.Command{
		Use: "firmware [MACHINE...]", Short: "Have the simulated provider replace the firmware of VMs",
		Long: `A VM that starts afterwards has another measurement: MRTD on TDX, MEASUREMENT on SEV-SNP. Azure's paravisor on AMD keeps its signer and
gets a higher version. SGX enclaves do not change. The old firmware never comes back.

Without names, all machines get a new firmware. Named machines get the newest firmware that another machine has, or a new one if one of them
has the newest already.

Nodes run in TDX guests. A function host runs in a VM with 'sim: {kind: tdx}' in its configuration, and an app with CLAVIGER_SIM_KIND=tdx.`,
		Example: "  claviger sim firmware --sim tour/world.json\n  claviger sim firmware kds-a fn-1",
	}, func(w *sim.World, machines []string) (happened, error) {
		firmware, err := w.UpdateVMFirmware(machines...)
		where := cmp.Or(strings.Join(machines, ", "), "all machines")
		return happened{Machines: machines, Firmware: firmware, says: fmt.Sprintf("Firmware update %d is on %s. VMs get it at their next start.", firmware, where)}, err
	})
}
