package node

import (
	"bytes"
	"fmt"
	"slices"

	"github.com/claviger/claviger/kds"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/node/internal/wrapped"
)

// ShareFile is one operator's share of the recovery key. Only the owner of the recipient's private key can decrypt it.
type ShareFile struct {
	Index     uint64 // of the share, from 1
	Operator  []byte // ed25519 public key
	Recipient string // the age recipient that the operators have approved
	Data      []byte // an age file in ASCII armour
}

// checkRecipients checks that the fields Recipients, ShareFiles and Shares fit together.
func (g *Genesis) checkRecipients() error {
	switch {
	case len(g.Recipients) == 0 && g.ShareFiles == nil:
		return nil
	case g.ShareFiles == nil || g.Shares != nil:
		return fmt.Errorf("%w: Genesis: Recipients requires ShareFiles, and cannot be used with Shares", ErrConfig)
	}
	if err := checkRecipients(g.Recipients, len(g.Operators.Keys)); err != nil {
		return fmt.Errorf("%w: Genesis: %w", ErrConfig, err)
	}
	return nil
}

// checkRecipients requires a different recipient for each operator. One person with two shares would count twice.
func checkRecipients(list []string, operators int) error {
	if len(list) != operators {
		return fmt.Errorf("%d recipients of shares for %d operators: give one per operator", len(list), operators)
	}
	for i, r := range list {
		if err := kds.CheckRecipient(r); err != nil {
			return fmt.Errorf("recipient %d: %w", i+1, err)
		}
		if slices.Contains(list[:i], r) {
			return fmt.Errorf("recipient %d appears twice, so one person would hold two shares", i+1)
		}
	}
	return nil
}

func (g *Genesis) recipientsInManifestOrder(m *api.Manifest) (list []string) {
	if len(g.Recipients) == 0 {
		return nil
	}
	for _, key := range m.Operators.Keys {
		i := slices.IndexFunc(g.Operators.Keys, func(k []byte) bool { return bytes.Equal(k, key) })
		list = append(list, g.Recipients[i])
	}
	return list
}

// createRecoveryKey makes the cluster's recovery key, and writes the root secrets to disk, encrypted to that key. The
// private key leaves this enclave only as shares. The operators must have approved the statement.
func (n *Node) createRecoveryKey(s *kds.Secrets, approved *Statement) (public []byte, err error) {
	g := n.cfg.Genesis
	if g.Shares == nil && g.ShareFiles == nil {
		n.log.Warn("this cluster will have NO RECOVERY KEY: if a quorum of its nodes is lost at once, all its keys are lost")
		return nil, nil
	}
	public, shares, err := kds.NewRecoveryKey(g.Operators.Threshold, uint64(len(g.Operators.Keys)))
	if err != nil {
		return nil, fmt.Errorf("node: genesis: %w", err)
	}
	if g.ShareFiles != nil {
		err = n.encryptShares(shares, approved)
	} else {
		err = g.Shares(shares)
	}
	if err != nil {
		return nil, fmt.Errorf("node: genesis: shares of the recovery key: %w", err)
	}
	_, err = wrapped.Write(n.cfg.DataDir, s, public)
	return public, err
}

func (n *Node) encryptShares(shares []kds.Share, approved *Statement) error {
	m, err := api.ParseManifest(approved.Manifest)
	if err != nil {
		return err
	}
	files := make([]ShareFile, len(shares))
	for i, share := range shares {
		files[i] = ShareFile{Index: share.Index, Operator: m.Operators.Keys[i], Recipient: approved.Recipients[i]}
		files[i].Data, err = share.Encrypt(files[i].Recipient)
		if err != nil {
			return err
		}
	}
	return n.cfg.Genesis.ShareFiles(files)
}
