// Package addressbook stores the last known addresses of a cluster's members in a file. A process uses them to find the cluster when
// none of its configured addresses works any more.
//
// The addresses are only hints. The host can change the file, just as it can change the network, and a server must authenticate
// itself at any address.
package addressbook

import (
	"encoding/json"
	"net"
	"slices"

	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/internal/statefile"
	"github.com/claviger/claviger/kds/api"
)

// Names of the files in a data directory.
const (
	MembersFile = "members.json" // API addresses, for clients
	PeersFile   = "peers.json"   // peer addresses, for nodes
)

// MaxFile is the maximum size of a file, in bytes.
const MaxFile = 128 << 10

// Book is the address file of one process.
type Book struct {
	File       string
	ClusterID  api.ID
	Configured []string // addresses in the configuration of the process
}

type fileContent struct {
	ClusterID  api.ID   `json:"cluster_id"`
	Configured []string `json:"configured"` // Book.Configured at the time when the file was written
	Addresses  []string `json:"addresses"`
}

// Load returns the stored addresses. It returns none if the file is missing or damaged, or belongs to another cluster.
//
// It also returns none if the configured addresses have changed since the file was written. Operators change them after a recovery,
// and the old addresses may then lead to servers that were abandoned.
func (b Book) Load() []string {
	raw, err := durable.Read(b.File, MaxFile)
	if err != nil {
		return nil
	}
	const formatVersion = 1
	var c fileContent
	if err := statefile.Read(raw, formatVersion, &c); err != nil || c.ClusterID != b.ClusterID {
		return nil
	}
	// The node that bootstrapped the cluster had no configured addresses, so adding some later is not a change.
	if len(c.Configured) > 0 && !slices.Equal(Clean(c.Configured), Clean(b.Configured)) {
		return nil
	}
	return Clean(c.Addresses)
}

// Save replaces the stored addresses. It writes nothing if the file would not change.
func (b Book) Save(addresses []string) error {
	raw, err := json.MarshalIndent(fileContent{b.ClusterID, Clean(b.Configured), Clean(addresses)}, "", " ")
	if err != nil {
		return err
	}
	raw = append(raw, '\n')
	if old, err := durable.Read(b.File, MaxFile); err == nil && slices.Equal(old, raw) {
		return nil
	}
	return durable.Replace(b.File, raw, 0o644)
}

// Clean returns the valid addresses of a list, sorted and without duplicates. It returns at most api.MaxMembers.
func Clean(addresses []string) []string {
	list := slices.DeleteFunc(append([]string{}, addresses...), func(a string) bool { return !Valid(a) }) // a copy that is never nil, so JSON gets [] instead of null
	slices.Sort(list)
	list = slices.Compact(list)
	return list[:min(len(list), api.MaxMembers)]
}

// Valid reports whether an address is a host and a port, of bounded length.
func Valid(address string) bool {
	if !api.ValidAddress(address) {
		return false
	}
	host, port, err := net.SplitHostPort(address)
	return err == nil && host != "" && port != ""
}
