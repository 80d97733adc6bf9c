package client

import (
	"fmt"
	"net/url"
	"slices"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
)

// Target holds the values that a caller pins. They come from trusted sources, never from the function host.
type Target struct {
	// RuntimeKey is the runtime's raw X25519 public key, from a statement that the cluster has signed. It is the key
	// "functions/invoke" of root generation 1, for the constraint Runtime; see KeyRequest.
	RuntimeKey []byte
	// KeyVersion is the counter in that statement, if it is known. Each rotation of a policy's keys adds one.
	KeyVersion uint64
	// MinEpoch is the lowest epoch of the cluster whose key the caller accepts. Nodes that have survived a recovery stay in an
	// earlier epoch, and do not know of later rotations.
	MinEpoch uint64
	// Runtime is the runtime's canonical constraint.
	Runtime string
	// Project and Code identify the project, and so its owner, and the code that the caller wants to run.
	Project ProjectID
	Code    CodeHash
	// Arguments is the project's limit for the arguments of a call, in bytes. Zero means MaxArgs.
	Arguments int64
	// Codes are further code versions that the caller trusts, such as the next one. A Client calls whichever of Code and Codes
	// is deployed.
	Codes []CodeHash
	// Promise is the weakest Settings.Data that the caller accepts: DataCode or DataSealed. The deployed code must then have
	// inherited data only from the versions in Codes, where the zero CodeHash means the data that all code of the project
	// shares. An empty Promise and DataProject require nothing.
	Promise string
	// Key is the caller's key of CallerKeySize bytes, for a project that lists its callers.
	Key []byte
	// TellOwner lets the project's owner read the logs and errors of the calls, if the owner has asked for that with
	// Settings.Logs.
	TellOwner bool
	// Registered matters only with the Promise DataNone: the runtime then asks the cluster for each call whether its store is the
	// newest copy. For a project with data, it always does, and refuses the call unless the data has a rollback register.
	Registered bool
	// NoFreshnessUnsafe accepts a host that keeps the project without a rollback register, and so can roll it back or reset it. It is
	// for tests without a cluster. Registered overrides it.
	NoFreshnessUnsafe bool
}

// CheckEpoch returns an error if the epoch in which the cluster has signed the runtime's key is below MinEpoch.
func (t *Target) CheckEpoch(epoch uint64) error {
	if epoch < t.MinEpoch {
		return fmt.Errorf("the runtime's key is from epoch %d, but the deployment has min_epoch %d: "+
			"the nodes that answer are from before a recovery, so get the current cluster file", epoch, t.MinEpoch)
	}
	return nil
}

// withRequirements returns m with the caller's key and requirements added.
func (t *Target) withRequirements(m wire.CallMessage) wire.CallMessage {
	if t.Promise != "" && t.Promise != DataProject {
		m.Promise = t.Promise
		m.Trusted = t.Codes
	}
	m.Key = t.Key
	m.TellOwner = t.TellOwner
	needsRegister := t.Promise != DataNone && !t.NoFreshnessUnsafe // the runtime enforces the promise
	m.Registered = t.Registered || needsRegister
	m.Reader = wire.Speaks
	return m
}

// acceptsCode reports whether code is one of the versions that the caller trusts.
func (t *Target) acceptsCode(code CodeHash) bool {
	return code != (CodeHash{}) && (code == t.Code || slices.Contains(t.Codes, code))
}

func (t *Target) callPath(function string) string {
	return "/v1/functions/" + t.Project.String() + "/" + url.PathEscape(function)
}
