package nodepolicy

import (
	"errors"
	"fmt"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/kds/api"
)

// ErrUnlisted means that the evidence is genuine, but comes from a machine that the operators have not listed.
var ErrUnlisted = errors.New("the machine is not listed for nodes")

// Machines says on which machines a node may run. Check needs one, so no caller can forget the operators' list. The zero value
// accepts no machine.
type Machines struct {
	list    api.MachineList
	decided bool
}

// Listed accepts the machines of the operators' list for nodes. An empty list accepts any machine.
func Listed(list api.MachineList) Machines { return Machines{list: list, decided: true} }

// CodeOnly accepts any machine. It is for checks after which the machine receives nothing that leads to the root secrets, or
// has them already.
func CodeOnly() Machines { return Machines{decided: true} }

// Check returns an ErrUnlisted unless the evidence comes from an accepted machine.
func (m Machines) Check(v *attest.Verified) error {
	claims := v.Claims()
	id := api.ID(claims.Platform.ID())
	if m.decided && (claims.TEE.OnAWS() || m.list.Accepts(id)) {
		return nil
	}
	return UnlistedError(id)
}

// UnlistedError returns the ErrUnlisted for a machine. It suggests no command, because somebody who forges evidence causes exactly
// this message.
func UnlistedError(id api.ID) error {
	return fmt.Errorf("%w: its id is %s. Compare that id with your inventory, and list it under machines.nodes in cluster.yaml "+
		"only if the machine is yours", ErrUnlisted, id)
}
