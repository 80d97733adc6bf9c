package client

import (
	"errors"
	"fmt"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/policy"
)

// ErrOpenVersion means that a request for a private or public key was not sent, because it would get another key after a
// recovery or a rotation. Name the version, or set api.KeyRequest.Newest.
var ErrOpenVersion = errors.New("client: the request leaves the key's version open")

// checkKeyRequest refuses a request that is invalid, or whose key could change. Only a client can refuse the latter: for a
// node, it looks like the request of an old build that has data under the newest version.
func checkKeyRequest(req api.KeyRequest) (policy.Constraint, error) {
	constraint, err := checkRequest(&req, req.Constraint)
	if err != nil || req.Newest {
		return constraint, err
	}
	_, canRotate := constraint.Governed() // any other constraint has only counter 1
	lacksCounter := canRotate && req.Version.Counter == 0
	lacksRoot := req.Version.Generation == 0 && req.Version.GenerationID.IsZero() && req.Root.IsZero()
	if !lacksCounter && !lacksRoot {
		return constraint, nil
	}
	return policy.Constraint{}, fmt.Errorf("%w, so a recovery or a rotation would change the key. "+
		"For new data, set Version to api.Version{Generation: %d, Counter: %d}, or after a rotation to the current counter, because a "+
		"revoked build may know earlier keys. For existing data, set it to the version of the reply that gave its key. "+
		"To get the newest key on purpose, set Newest",
		ErrOpenVersion, max(req.Version.Generation, api.FirstGeneration), max(req.Version.Counter, 1))
}
