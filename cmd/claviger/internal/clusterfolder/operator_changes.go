package clusterfolder

import (
	"fmt"

	"github.com/claviger/claviger/kds/api"
)

// OperatorChanges returns the statements that have changed the operators or their shares, oldest first. The argument is a
// verified api.Cluster.PolicySigned: the proof of the node policy, which includes every such statement.
func OperatorChanges(signed []byte) ([]*api.AdminStatement, error) {
	var chain struct {
		_          struct{} `cbor:",toarray"`
		Statements []api.SignedAdmin
	}
	if api.UnmarshalCanonical(signed, api.MaxSignedAdmin, &chain) != nil {
		return nil, nil // the proof is a chain only after the operators have changed
	}
	var changes []*api.AdminStatement
	for _, link := range chain.Statements {
		statement, err := api.ParseAdmin(link.Statement)
		if err != nil {
			return nil, err
		}
		if statement.Kind == api.AdminOperators {
			changes = append(changes, statement)
		}
	}
	return changes, nil
}

// ReadOperatorChanges verifies a PolicyFile, and returns its OperatorChanges. If git has merged several versions of the
// file, it returns those of all versions.
func ReadOperatorChanges(name string, manifest []byte) ([]*api.AdminStatement, error) {
	versions, err := readPolicyVersions(name, manifest)
	if err != nil {
		return nil, err
	}
	var all []*api.AdminStatement
	for _, seen := range versions {
		changes, err := OperatorChanges(seen.signed)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", name, err)
		}
		all = append(all, changes...)
	}
	return all, nil
}

// RenewsShares reports whether a statement asks for a new recovery key.
func RenewsShares(statement *api.AdminStatement) bool {
	body, err := statement.Open()
	change, isChange := body.(*api.OperatorsChange)
	return err == nil && isChange && len(change.Recipients) > 0
}
