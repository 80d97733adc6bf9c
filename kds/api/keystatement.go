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

// Verify returns the public key if the cluster with that id has signed it for exactly this request. The constraint must be
// canonical. A zero in the version allows any value. The statement may be old, so set the generation in asked.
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
	if k.Constraint != asked.Constraint || k.Name != asked.Name || k.Purpose != asked.Purpose || !k.Version.matchesRequest(asked.Version) {
		return nil, fmt.Errorf("%w: the statement is about the key %q %q of generation %d for %q", ErrSignature, k.Name, k.Purpose, k.Version.Generation, k.Constraint)
	}
	if strings.HasSuffix(k.Realm, "-debug") {
		return nil, fmt.Errorf("%w: the key is for debug enclaves, whose host can read it", ErrSignature)
	}
	return k.PublicKey, nil
}

func (v Version) matchesRequest(asked Version) bool {
	return (asked.Generation == 0 || asked.Generation == v.Generation) &&
		(asked.Counter == 0 || asked.Counter == v.Counter) &&
		(asked.GenerationID.IsZero() || asked.GenerationID == v.GenerationID)
}
