// Package clusterfile reads and writes the small file that identifies the cluster to trust. The genesis node writes it once.
// Clients, function hosts and joining nodes pin the cluster ID that it contains. That ID is a hash of the genesis manifest and the
// identity key, so a client needs nothing else to authenticate the cluster. The manifest and the endpoints are included only to
// describe the cluster and to reach it.
//
// An attacker who can change the file can point its reader at another cluster. On the simulator, that is acceptable. In production,
// the ID is part of the measured binary, and this file, if there is one, must match it.
//
// A file for a build also says how recent the nodes must be, and a pin names a policy too. These fields can only restrict, so a reader
// honours them even if the host has supplied the file.
//
// The file follows the rules of package statefile: readers ignore unknown fields, and refuse a file that needs a newer program.
// Programs of the first software release refuse those fields, so the genesis node writes none of them.
package clusterfile

import (
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"strings"

	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/internal/statefile"
	"github.com/claviger/claviger/kds/api"
)

// Limits of the file.
const (
	MaxFile      = 256 << 10 // bytes
	MaxEndpoints = api.MaxMembers
)

// version is the newest format version that this program supports.
const version = 1

var (
	// ErrInvalid means that a file is not a cluster file, or is inconsistent.
	ErrInvalid = errors.New("not a cluster file")
	// ErrPinned means that a file names a different cluster than the one that its reader was built for.
	ErrPinned = errors.New("the cluster file does not match the pinned cluster id")
	// ErrPolicy means that a file names a policy, and its reader's configuration names none or another.
	ErrPolicy = errors.New("the cluster file names a policy that is not the configured one")
)

// File is the content of a cluster file.
type File struct {
	ClusterID   api.ID   `json:"cluster_id"`
	Manifest    []byte   `json:"manifest"`     // canonical CBOR
	IdentityKey []byte   `json:"identity_key"` // ed25519, 32 bytes
	Endpoints   []string `json:"endpoints"`    // host:port of the nodes' APIs, for the first contact; not trusted

	Policy   string `json:"policy,omitempty"`    // POLICY:<id>, in a pin
	MinEpoch uint64 `json:"min_epoch,omitempty"` // nodes of earlier epochs are refused
	// Nodes that show an earlier node policy are refused. See the fields of the same names in client.Config.
	MinNodePolicy      uint64 `json:"min_node_policy,omitempty"`
	MinNodePolicyEpoch uint64 `json:"min_node_policy_epoch,omitempty"`

	// SealOffline is a duration such as 15m, for which a program seals in an outage. It weakens, so only an embedded pin may set it.
	SealOffline string `json:"seal_offline,omitempty"`
}

// Require makes the file refuse nodes that are behind the given epoch or node policy. It replaces the earlier minimums.
func (f *File) Require(epoch uint64, nodePolicy api.NodePolicy) {
	f.MinEpoch = epoch
	f.MinNodePolicy = nodePolicy.Version
	f.MinNodePolicyEpoch = nodePolicy.Epoch
}

// HasMinimums reports whether the file has both a lowest epoch and a lowest node policy.
func (f *File) HasMinimums() bool { return f.MinEpoch > 0 && f.MinNodePolicy > 0 }

// CheckMinimums returns an error if the file of a real cluster lacks a minimum. The host could lead a workload with that file to nodes
// that have survived a restore, or whose build was removed.
func (f *File) CheckMinimums() error {
	manifest, err := f.ManifestOf()
	if err != nil {
		return err
	}
	if manifest.Root.Simulated || f.HasMinimums() {
		return nil
	}
	return errors.New("it lacks min_epoch or min_node_policy, so it also trusts nodes that were replaced or revoked. " +
		"Write it with 'claviger cluster status --pin', or with 'claviger policy show --pin' if it names a policy")
}

// CheckPolicy returns ErrPolicy if the file names another policy than the canonical constraint that its reader is
// configured with. A reader never adopts the file's policy, because the host may have supplied the file. The message
// names the setting that holds the constraint.
func (f *File) CheckPolicy(configured, setting string) error {
	if f.Policy == "" || f.Policy == configured {
		return nil
	}
	return fmt.Errorf("%w. To keep today's keys, remove the field \"policy\" from the file. To use the policy instead, "+
		"set %s to %s; it has other keys, so migrate existing data as in docs/how-to/handover.md",
		ErrPolicy, setting, f.Policy)
}

// Marshal returns the content of the file.
func (f *File) Marshal() ([]byte, error) {
	raw, err := json.MarshalIndent(f, "", "  ")
	if err != nil {
		return nil, err
	}
	return append(raw, '\n'), nil
}

// Check verifies that the ID is the hash of the manifest and the identity key, and that the endpoints are well-formed.
func (f *File) Check() error {
	id, err := api.ClusterID(f.Manifest, f.IdentityKey)
	if err != nil {
		return fmt.Errorf("%w: %w", ErrInvalid, err)
	}
	if id != f.ClusterID {
		return fmt.Errorf("%w: it names cluster %s, but manifest and identity key are those of %s", ErrInvalid, f.ClusterID, id)
	}
	if len(f.Endpoints) == 0 || len(f.Endpoints) > MaxEndpoints {
		return fmt.Errorf("%w: %d endpoints, want 1 to %d", ErrInvalid, len(f.Endpoints), MaxEndpoints)
	}
	for _, e := range f.Endpoints {
		if _, _, err := net.SplitHostPort(e); err != nil {
			return fmt.Errorf("%w: endpoint %q is not host:port", ErrInvalid, e)
		}
	}
	return nil
}

// ManifestOf returns the decoded manifest of a checked file.
func (f *File) ManifestOf() (*api.Manifest, error) { return api.ParseManifest(f.Manifest) }

// Parse reads and checks the content of a file, and makes its policy canonical.
func Parse(raw []byte) (*File, error) {
	if len(raw) > MaxFile {
		return nil, fmt.Errorf("%w: it has more than %d bytes", ErrInvalid, MaxFile)
	}
	var f File
	err := statefile.Read(raw, version, &f)
	if errors.Is(err, statefile.ErrLater) {
		return nil, err
	}
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrInvalid, err)
	}
	if err := f.Check(); err != nil {
		return nil, err
	}
	if f.Policy != "" {
		id, err := api.ParseID(strings.TrimPrefix(f.Policy, "POLICY:"))
		if err != nil || id.IsZero() {
			return nil, fmt.Errorf("%w: its policy is %.80q, but must be an id, as in POLICY:<64 hex digits>", ErrInvalid, f.Policy)
		}
		f.Policy = "POLICY:" + id.String()
	}
	return &f, nil
}

// Read reads and checks a file.
func Read(name string) (*File, error) {
	raw, err := durable.ReadStart(name, MaxFile+1)
	if err != nil {
		return nil, err
	}
	f, err := Parse(raw)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	return f, nil
}

// ReadPinned is like Read, for a binary that may have a cluster ID compiled in. Unless pinned is zero, it returns ErrPinned if the file
// names another cluster.
func ReadPinned(name string, pinned api.ID) (*File, error) {
	f, err := Read(name)
	if err != nil {
		return nil, err
	}
	if !pinned.IsZero() && f.ClusterID != pinned {
		return nil, fmt.Errorf("%w: %s and %s", ErrPinned, f.ClusterID, pinned)
	}
	return f, nil
}

// Create checks f, and writes it to a new file. It fails if the file exists, so that bootstrapping never overwrites the file of another
// cluster. Readers see either no file or the complete one.
func (f *File) Create(name string) error {
	if err := f.Check(); err != nil {
		return err
	}
	raw, err := f.Marshal()
	if err != nil {
		return err
	}
	return durable.Create(name, raw, 0o600)
}
