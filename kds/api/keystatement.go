package api

import (
	"fmt"
	"strings"
)

// KeyStatement is a signed public key with everything that is needed to verify it. It is for clients that know the cluster's id
// and cannot speak attested TLS, such as browsers. Anybody may pass it on, because a changed statement does not verify.
type KeyStatement struct {
	Manifest    []byte         `json:"manifest"`     // canonical CBOR
	IdentityKey []byte         `json:"identity_key"` // ed25519, 32 bytes
	Key         PublicKeyReply `json:"key"`
}

// Verify returns the public key if the cluster with that id has signed it for exactly the request asked. The request's
// constraint must be canonical. A zero field in its version matches any value. The statement may be outdated, so callers
// should set the generation that they expect.
func (s *KeyStatement) Verify(clusterID ID, asked PublicKeyRequest) ([]byte, error) {
	id, err := ClusterID(s.Manifest, s.IdentityKey)
	if err != nil {
		return nil, err
	}
	if id != clusterID {
		return nil, fmt.Errorf("%w: the statement belongs to cluster %s, the pinned id is %s", ErrSignature, id, clusterID)
	}
	k := &s.Key
	if err := k.Verify(s.IdentityKey, clusterID); err != nil {
		return nil, err
	}
	sameKey := k.Constraint == asked.Constraint && k.Name == asked.Name && k.Purpose == asked.Purpose
	if !sameKey || !k.Version.matchesRequest(asked.Version) {
		return nil, fmt.Errorf("%w: the statement is about the key %q %q of generation %d for %q",
			ErrSignature, k.Name, k.Purpose, k.Version.Generation, k.Constraint)
	}
	if strings.HasSuffix(k.Realm, "-debug") {
		return nil, fmt.Errorf("%w: the key is for debug enclaves, whose host can read it", ErrSignature)
	}
	return k.PublicKey, nil
}

func (v Version) matchesRequest(asked Version) bool {
	generationMatches := asked.Generation == 0 || asked.Generation == v.Generation
	counterMatches := asked.Counter == 0 || asked.Counter == v.Counter
	rootMatches := asked.GenerationID.IsZero() || asked.GenerationID == v.GenerationID
	return generationMatches && counterMatches && rootMatches
}
