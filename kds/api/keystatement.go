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

// Verify returns the public key if the cluster with the given id has signed it, and if it is exactly the key that req describes.
// The constraint in req must be canonical. A zero field in req.Version matches any value. With a random req.Nonce, the
// statement must answer that nonce, and have the newest key version. Without it, the statement may be of any age.
func (s *KeyStatement) Verify(clusterID ID, req PublicKeyRequest) ([]byte, error) {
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
	sameKey := k.Constraint == req.Constraint && k.Name == req.Name && k.Purpose == req.Purpose
	if !sameKey || !k.Version.matchesRequest(req.Version) {
		return nil, fmt.Errorf("%w: the statement is about the key %q %q of generation %d for %q",
			ErrSignature, k.Name, k.Purpose, k.Version.Generation, k.Constraint)
	}
	if strings.HasSuffix(k.Realm, "-debug") {
		return nil, fmt.Errorf("%w: the key is for debug enclaves, whose host can read it", ErrSignature)
	}
	if req.Nonce.IsZero() {
		return k.PublicKey, nil
	}
	if k.Nonce != req.Nonce {
		return nil, fmt.Errorf("%w: the statement answers another request, so it may be outdated", ErrSignature)
	}
	if k.Version.Counter != k.NewestCounter {
		return nil, fmt.Errorf("%w: the statement has key version %d, but the newest is %d", ErrSignature, k.Version.Counter, k.NewestCounter)
	}
	return k.PublicKey, nil
}

// matchesRequest reports whether v equals the requested version in each field that the request sets.
func (v Version) matchesRequest(requested Version) bool {
	generationMatches := requested.Generation == 0 || requested.Generation == v.Generation
	counterMatches := requested.Counter == 0 || requested.Counter == v.Counter
	generationIDMatches := requested.GenerationID.IsZero() || requested.GenerationID == v.GenerationID
	return generationMatches && counterMatches && generationIDMatches
}
