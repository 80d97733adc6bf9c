package buildmatch

import (
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/claviger/claviger/kds/govern"
)

// IdentifiesBuild reports whether an entry measures a workload's code. Revoking by a signer or a firmware alone would also
// remove the entries of other builds.
func IdentifiesBuild(entry govern.Alternative) bool {
	measuresEnclave := entry.SGX != nil && entry.SGX.Enclave != ""
	measuresKernel := entry.SNP != nil && entry.SNP.Measurement != "" && entry.SNP.KernelHashes
	return measuresEnclave || measuresKernel || ImageOf(entry) != ""
}

// RevokeArgument returns the BUILD with which 'claviger policy revoke' removes an entry. It returns false if there is none.
func RevokeArgument(entry govern.Alternative) (string, bool) {
	var node yaml.Node
	if err := node.Encode(entry); err != nil {
		return "", false
	}
	node.Style = yaml.FlowStyle
	text, err := yaml.Marshal(&node)
	return strings.TrimSpace(string(text)), err == nil && IdentifiesBuild(entry)
}
