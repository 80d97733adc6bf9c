package operate

import (
	"github.com/claviger/claviger/cmd/claviger/internal/clusterfolder"
	"github.com/claviger/claviger/cmd/claviger/internal/journal"
	"github.com/claviger/claviger/kds/api"
)

// An outdated cluster.yaml still lists what other operators have revoked, so its plan grants that again. These are warnings and
// not refusals, because a deliberate rollback looks the same.
const (
	revokedBuildWarning = "WARNING: an earlier node policy had this build, so it seems to be REVOKED. It would get the root secrets again. " +
		"Unless you mean to go back to it, get the current folder"

	// A machine does not remember its former keys, so every new grant gets this warning.
	revokedKeyWarning = "if you do not expect this grant, your folder may be outdated, and a REVOKED key would return"
)

// formerConstraints returns constraints that the node policy once had. The cluster keeps no such list, so they come from the
// genesis, the folder's saved policy, and the signers' journals. A source that cannot be read only costs its warnings.
func (p *plan) formerConstraints() (former []string) {
	manifest, err := api.ParseManifest(p.view.Manifest)
	if err != nil {
		return nil
	}
	former = append(former, manifest.NodePolicy...)
	if saved, _, err := clusterfolder.ReadPolicy(p.path(clusterfolder.PolicyFile), p.view.Manifest); err == nil {
		former = append(former, saved.Constraints...)
	}

	mandate, err := p.view.Mandate(manifest)
	if err != nil {
		return former
	}
	signed, _ := journal.ReadSigner(p.Streams, journal.Paths(p.operatorKeys...), mandate.Operators.Keys...)
	return append(former, signed.AppliedConstraints(p.view.ClusterID, p.view.AdminSequence)...)
}
