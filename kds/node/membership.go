package node

import (
	"crypto/ed25519"

	"github.com/claviger/claviger/kds"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/raftstore"
)

// membership holds the signed membership of this boot (this run of the node), and the identity of the cluster that has
// admitted it.
type membership struct {
	api.Membership
	clusterID   api.ID
	manifest    *api.Manifest
	rawManifest []byte // canonical CBOR
	identityKey ed25519.PublicKey
	statement   []byte // api.NodeStatement of this boot, encoded
}

func (m *membership) pins(l *listeners) Pins {
	return Pins{ClusterID: m.clusterID, Manifest: m.rawManifest, IdentityKey: m.identityKey, APIAddr: l.apiAddr, PeerAddr: l.peerAddr}
}

// signMembership returns the encoded statement that makes a boot a member.
func signMembership(s *kds.Secrets, rawManifest []byte, m api.Membership) ([]byte, error) {
	signer := s.Identity()
	sig, err := api.SignMembership(signer, m)
	if err != nil {
		return nil, err
	}
	st := api.NodeStatement{Manifest: rawManifest, IdentityKey: signer.Public(), Membership: m, Signature: sig}
	return st.Marshal()
}

// parseMembership verifies this boot's own statement as a peer would.
func parseMembership(raw []byte, clusterID api.ID, minEpoch uint64, id raftstore.ServerID) (*membership, error) {
	st, err := api.ParseNodeStatement(raw)
	if err != nil {
		return nil, err
	}
	manifest, err := st.Verify(clusterID, minEpoch, id)
	if err != nil {
		return nil, err
	}
	return &membership{
		Membership:  st.Membership,
		clusterID:   clusterID,
		manifest:    manifest,
		rawManifest: st.Manifest,
		identityKey: st.IdentityKey,
		statement:   raw,
	}, nil
}
