package kdsd

import (
	"crypto/ed25519"
	"encoding/hex"
	"fmt"
	"log/slog"
	"path/filepath"
	"slices"
	"strings"

	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/internal/ceremony"
	"github.com/claviger/claviger/internal/platform/clusterfile"
)

const maxJoinKeyFile = 1 << 10

// readJoinKey reads the file of join_key.
func (c *Config) readJoinKey() (ed25519.PrivateKey, error) {
	text, err := ceremony.ReadText(c.JoinKey, maxJoinKeyFile)
	if err != nil {
		return nil, err
	}
	seed, err := hex.DecodeString(strings.TrimSpace(string(text)))
	if err != nil || len(seed) != ed25519.SeedSize {
		return nil, fmt.Errorf("%s is not a join key: want 64 hex digits, as 'claviger cluster operator-key' writes", c.JoinKey)
	}
	return ed25519.NewKeyFromSeed(seed), nil
}

// joinKeyReader returns the function for node.Config.JoinKey, or nil if no join key is configured. An unreadable file is
// only logged, because the node does not need the key as long as it stays on the same machine.
func (c *Config) joinKeyReader(log *slog.Logger) func() (ed25519.PrivateKey, error) {
	if c.JoinKey == "" {
		return nil
	}
	if _, err := c.readJoinKey(); err != nil {
		log.Error("join_key cannot be read, so on another machine this node needs a ticket; repair the file (no restart is needed)", "reason", err)
	}
	return c.readJoinKey
}

// checkListed returns an error unless an API address belongs to a node that the operators' cluster.yaml lists. The node knows
// that list from the endpoints in its cluster file, which 'cluster apply' updates before it starts a new machine.
//
// Every address passes if 'cluster apply' does not maintain that file. That is the case if this node has never received
// management keys, or if the file lacks the node's own address.
func checkListed(folder manageapi.Folder, ownAddress, address string) error {
	if !folder.Has(manageapi.AccessFile) {
		return nil
	}
	file, err := clusterfile.Read(filepath.Join(string(folder), manageapi.ClusterFile))
	if err != nil {
		return fmt.Errorf("the leader cannot read its list of nodes: %w", err)
	}
	if slices.Contains(file.Endpoints, address) || !slices.Contains(file.Endpoints, ownAddress) {
		return nil
	}
	return fmt.Errorf("%s is not among the nodes that 'claviger cluster apply' has sent to the leader; "+
		"if this machine was replaced, destroy it and sign no ticket", address)
}
