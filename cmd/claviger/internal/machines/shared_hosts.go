package machines

import (
	"slices"

	"github.com/claviger/claviger/internal/lazyregexp"
)

// azureToken matches a register of the virtual TPM, which only constraints for Azure have.
var azureToken = lazyregexp.New(`(^| )PCR\d+:`)

// OnSharedHosts reports whether nodes are known to run on Azure or Google Cloud, where a restart can change the machine. firmware
// has the files with Google's endorsements. The result false does not prove that the servers are the operators' own.
func OnSharedHosts(nodePolicy, firmware []string) bool {
	return len(firmware) > 0 || slices.ContainsFunc(nodePolicy, azureToken.MatchString)
}
