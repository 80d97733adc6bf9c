package secretadmin

import (
	"fmt"
	"strings"

	"github.com/claviger/claviger/cmd/internal/container"
	"github.com/claviger/claviger/kds/api"
)

// describeFieldChanges returns notes on what a write does to fields that it does not mention. Nobody can read the stored fields, so
// the notes cannot name them.
func describeFieldChanges(p Path, format string, stored []api.SecretInfo) (notes []string) {
	const singlePrefix = container.VariablesSecret + "."
	if strings.HasPrefix(p.Name, singlePrefix) && format == api.SecretFields {
		notes = append(notes, "a guest's containers ignore "+p.Name+", because it has fields; to set one variable, store only its value")
	}
	isVariables := p.Name == container.VariablesSecret
	for _, info := range stored {
		if info.Name == p.Name && info.Format == api.SecretFields {
			note := fmt.Sprintf("this replaces ALL fields of version %d, so any field that the new value lacks is removed", info.Version)
			if isVariables {
				note += fmt.Sprintf("; to change one variable of a Compose file, store %s/%sNAME", p.Policy, singlePrefix)
			}
			notes = append(notes, note)
		}
		variable, isSingle := strings.CutPrefix(info.Name, singlePrefix)
		if isVariables && isSingle && info.Format == api.SecretBytes {
			notes = append(notes, fmt.Sprintf("a guest's containers still take %s from the secret %s/%s, until you delete that", variable, p.Policy, info.Name))
		}
	}
	return notes
}
