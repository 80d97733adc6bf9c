package kdsd

import (
	"context"
	"crypto/ed25519"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/claviger/claviger/cmd/internal/config"
	"github.com/claviger/claviger/cmd/internal/daemon"
	"github.com/claviger/claviger/cmd/internal/manage"
	"github.com/claviger/claviger/internal/platform"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/policy"
	"github.com/claviger/claviger/raftstore"
	"github.com/claviger/claviger/raftstore/archive/remote"
)

const (
	archiveFile   = "file"
	archiveRemote = "remote"

	fsyncAlways  = "always"
	fsyncRelaxed = "relaxed"

	maxTimeoutScale = 10

	defaultStopWait = time.Minute
	maxStopWait     = 10 * time.Minute // the init of the node image and the units in deploy wait a minute longer
)

// Archive creates the Raft archive of one boot below dir.
type Archive = func(dir string, id raftstore.ServerID) (raftstore.Archive, error)

// Config is the YAML configuration of a key node. Paths are relative to the file's directory. Unknown YAML keys are
// refused.
type Config struct {
	// Slot is the node's name in the cluster: 1 to 32 characters of a-z, 0-9 and '-'. Each boot joins as a new Raft
	// server that occupies the same slot.
	Slot string `yaml:"slot"`
	// Listen contains the addresses to listen on, each as host:port.
	Listen struct {
		// Peer serves the other nodes, over attested TLS.
		Peer string `yaml:"peer"`
		// API serves clients, over attested TLS.
		API string `yaml:"api"`
		// Admin serves /healthz, /readyz and /metrics over plain HTTP. It belongs on the operator's own network.
		Admin string `yaml:"admin"`
		// EGo is optional. It serves the API to apps that set up TLS with EGo's own helpers.
		EGo string `yaml:"ego"`
		// Public is optional. It serves the cluster's signed, non-secret documents to ordinary HTTP clients, such as
		// browsers and curl. Config.Public configures its TLS certificate.
		Public string `yaml:"public"`
	} `yaml:"listen"`
	// Public configures the TLS certificate of listen.public. Without a certificate, that listener speaks plain HTTP and
	// must use a loopback address, behind a proxy that terminates TLS.
	Public struct {
		Certificate string `yaml:"certificate"` // PEM file with the certificate chain; reloaded after a renewal
		Key         string `yaml:"key"`         // PEM file with the private key
	} `yaml:"public"`
	// Advertise contains the addresses at which others reach this node. They default to those in Listen.
	Advertise struct {
		Peer string `yaml:"peer"`
		API  string `yaml:"api"`
	} `yaml:"advertise"`
	// Data is the directory of the encrypted archives. Each boot writes to a new subdirectory and never reads an old one.
	Data string `yaml:"data"`
	// Archive is the kind of archive: "file" (the default), "remote" (claviger-archive, running on the host), or a key of
	// Archives.
	Archive string `yaml:"archive"`
	// ArchiveServer is the host:port of claviger-archive. It is required with "remote", and not allowed otherwise. Under
	// EGo, the host must be an IP address.
	ArchiveServer string `yaml:"archive_server"`
	// Fsync has no effect, because a node syncs every write. It accepts "always", and "relaxed" with a warning.
	Fsync string `yaml:"fsync"`
	// TimeoutScale multiplies the replication timeouts by 1 to 10. The default of 1 suits a one-way latency of up to 150 ms.
	TimeoutScale int `yaml:"timeout_scale"`
	// StopWait is how long a node that the quorum needs delays its stop, so that another can return and take over. It is a
	// duration such as 90s or 5m, up to 10m. The default is 1m, and 0 turns the wait off.
	StopWait string `yaml:"stop_wait"`
	// ClassicalClientsUnsafe serves clients that offer no hybrid post-quantum key exchange.
	ClassicalClientsUnsafe bool `yaml:"classical_clients_unsafe"`
	// Limits bounds disk space and connections.
	Limits Limits `yaml:"limits"`
	// Archives contains additional kinds of archive that the binary offers. The binary sets it before Resolve; the
	// configuration file cannot.
	Archives map[string]Archive `yaml:"-"`
	// Cluster is the path of the cluster file. --genesis writes it. Every other start reads it and joins that cluster.
	Cluster string `yaml:"cluster"`
	// Join lists peer addresses to ask for admission, 1 to 64. It is used only by a node that joins.
	Join []string `yaml:"join"`
	// JoinKey is the path of a key file as written by 'claviger cluster operator-key'. The key lets this node take over
	// its slot on another machine, if the operators have allowed that with 'claviger cluster moves'. The file is read
	// each time the key is needed.
	JoinKey string `yaml:"join_key"`
	// MinEpoch is the lowest epoch that this node accepts in the cluster it joins, or in the survivors it recovers from.
	// After a recovery, set it to the new epoch.
	MinEpoch uint64 `yaml:"min_epoch"`
	// MinNodePolicy is the lowest version of the node policy that the members must know. 'claviger cluster policy' shows
	// the current version. It keeps this node from joining members that run a build which the operators have revoked.
	// Like MinEpoch, it is the host's setting, so it does not protect workloads from this node's host.
	MinNodePolicy uint64 `yaml:"min_node_policy"`
	// Collateral says where collateral comes from. Not used by simulated nodes.
	Collateral platform.Collateral `yaml:"collateral"`
	// Genesis describes the cluster to bootstrap. It is read only with --genesis.
	Genesis *Genesis `yaml:"genesis"`
	// Recovery says what to recover a cluster from. It is read only with --recover and --rehearse.
	Recovery *Recovery `yaml:"recovery"`
	// Log says how to log.
	Log daemon.Log `yaml:"log"`
}

// Genesis contains the operators' initial decisions about a cluster. The cluster id includes the hash of the manifest
// that is built from them.
type Genesis struct {
	// Name is a label for people, 1 to 64 visible ASCII characters.
	Name string `yaml:"name"`
	// NodePolicy lists constraints. A node must satisfy at least one of them.
	NodePolicy []string `yaml:"node_policy"`
	// Operators are the people who sign changes to the cluster. A change needs Threshold of their signatures.
	Operators struct {
		Threshold uint64   `yaml:"threshold"`
		Keys      []string `yaml:"keys"` // ed25519 public keys, 64 hex digits each
		// Recipients lists an age recipient for each of Keys, in the same order. Each operator's share of the recovery
		// key is encrypted to that recipient.
		Recipients []string `yaml:"recipients"`
	} `yaml:"operators"`
	// OpenSlots is the number of slots, 0 to 9, that any platform which satisfies the node policy may take without a
	// ticket signed by the operators. With the default of 0, they must approve every machine except the first.
	OpenSlots uint64 `yaml:"open_slots"`
	// Moves allows a join key from the start, as 'claviger cluster moves' would do later.
	Moves *GenesisMoves `yaml:"moves,omitempty"`
	// AWS allows AWS instances and enclaves from the start, as 'claviger cluster aws --allow' would do later. A NITROTPM
	// constraint in the node policy has the same effect.
	AWS bool `yaml:"aws,omitempty"`
	// Machines lists machines from the start, as 'claviger cluster machines' would do later.
	Machines *GenesisMachines `yaml:"machines,omitempty"`
	// Exceptions accepts overdue firmware from the start, as 'claviger cluster machines --exceptions' would do later.
	Exceptions *GenesisExceptions `yaml:"exceptions,omitempty"`
	// Endpoints lists further API addresses for the cluster file, besides this node's own. Clients use the addresses in that
	// file for their first connection.
	Endpoints []string `yaml:"endpoints"`
}

// GenesisMachines holds the ids of machines, 64 hex digits each. A missing list accepts any machine.
type GenesisMachines struct {
	Nodes     []string `yaml:"nodes,omitempty"`
	Workloads []string `yaml:"workloads,omitempty"`
}

// GenesisExceptions is the part of the exceptions in cluster.yaml that a new cluster can use.
type GenesisExceptions struct {
	Firmware struct {
		Nodes     FirmwareDates `yaml:"nodes,omitempty"`
		Workloads FirmwareDates `yaml:"workloads,omitempty"`
	} `yaml:"firmware"`
}

// FirmwareDates has, for each kind of processor, the date from which outdated firmware is accepted, as in 2025-05-14.
type FirmwareDates struct {
	SGX string `yaml:"sgx,omitempty"`
	TDX string `yaml:"tdx,omitempty"`
	SNP string `yaml:"snp,omitempty"`
}

// GenesisMoves is the join key of a Genesis, and the number of times that it may reschedule nodes.
type GenesisMoves struct {
	By    string `yaml:"by"` // its public key, 64 hex digits
	Allow uint64 `yaml:"allow"`
}

// HashConfig returns a hash of the settings in a node.yaml. It covers only those whose change requires a serving node to restart.
func HashConfig(raw []byte) (api.ID, error) {
	parsed, err := config.Parse[SetupConfig](raw)
	if err != nil {
		return api.ID{}, err
	}
	c := parsed.Config

	// These settings are used only until the node is a member.
	c.Join = nil
	c.MinEpoch = 0
	c.Genesis = nil
	c.Recovery = nil

	// A default that is written out must hash the same as one that is omitted.
	if c.Fsync == fsyncAlways {
		c.Fsync = ""
	}
	if c.Archive == archiveFile {
		c.Archive = ""
	}
	if c.TimeoutScale == 1 {
		c.TimeoutScale = 0
	}
	if wait, err := c.parseStopWait(); err == nil {
		c.StopWait = ""
		if wait != defaultStopWait {
			c.StopWait = wait.String()
		}
	}
	return manage.HashSettings(c), nil
}

func (c *Config) parseStopWait() (time.Duration, error) {
	if c.StopWait == "" {
		return defaultStopWait, nil
	}
	wait, err := time.ParseDuration(c.StopWait)
	if err != nil || wait < 0 || wait > maxStopWait {
		return 0, fmt.Errorf("%w: stop_wait %q: write a duration with its unit, such as 90s or 5m, up to 10m, or 0", daemon.ErrConfig, c.StopWait)
	}
	return wait, nil
}

// Resolve validates c, fills in defaults, and makes its paths absolute. Relative paths start at dir.
func (c *Config) Resolve(dir string) error {
	if !api.ValidSlot(c.Slot) {
		return daemon.At("slot", fmt.Errorf("%w: slot %q: use 1 to %d of a-z, 0-9 and '-'", daemon.ErrConfig, c.Slot, api.MaxSlot))
	}
	for _, a := range []struct{ key, value string }{
		{"listen.peer", c.Listen.Peer}, {"listen.api", c.Listen.API}, {"listen.admin", c.Listen.Admin},
	} {
		if err := checkNodeAddress(a.key, a.value); err != nil {
			return err
		}
	}
	if err := c.Limits.check(); err != nil {
		return err
	}
	if err := c.resolvePublic(dir); err != nil {
		return daemon.At("listen.public", err)
	}
	if err := c.resolveAdvertise(); err != nil {
		return daemon.At("advertise", err)
	}
	if len(c.Join) > api.MaxMembers {
		return daemon.At("join", fmt.Errorf("%w: join has %d addresses, at most %d", daemon.ErrConfig, len(c.Join), api.MaxMembers))
	}
	for _, a := range []struct{ key, value string }{{"advertise.peer", c.Advertise.Peer}, {"advertise.api", c.Advertise.API}} {
		if err := checkNodeAddress(a.key, a.value); err != nil {
			return err
		}
	}
	for _, a := range c.Join {
		if err := checkNodeAddress("join", a); err != nil {
			return err
		}
	}
	if err := c.checkArchive(); err != nil {
		return daemon.At("archive", err)
	}
	if c.TimeoutScale < 0 || c.TimeoutScale > maxTimeoutScale {
		return daemon.At("timeout_scale", fmt.Errorf("%w: timeout_scale %d: write 1 to %d", daemon.ErrConfig, c.TimeoutScale, maxTimeoutScale))
	}
	if _, err := c.parseStopWait(); err != nil {
		return daemon.At("stop_wait", err)
	}
	if err := c.resolvePaths(dir); err != nil {
		return err
	}
	return daemon.At("collateral", c.Collateral.Resolve(dir))
}

// resolvePaths makes the paths of the data directory, the cluster file, the join key and the recovery section absolute.
func (c *Config) resolvePaths(dir string) error {
	var err error
	c.Data, err = daemon.DataPath(c.Data, dir)
	if err != nil {
		return err
	}
	c.Cluster, err = daemon.Path("cluster", c.Cluster, dir)
	if err != nil {
		return err
	}
	if c.JoinKey != "" {
		c.JoinKey, err = daemon.Path("join_key", c.JoinKey, dir)
		if err != nil {
			return err
		}
	}
	if c.Recovery != nil {
		c.Recovery.resolve(dir)
	}
	return nil
}

// checkNodeAddress validates a host:port by the rules of kds/node, so that --check finds the same faults as a start.
func checkNodeAddress(key, value string) error {
	if err := daemon.Address(key, value); err != nil {
		return err
	}
	if !api.ValidAddress(value) {
		return daemon.At(key, fmt.Errorf("%w: %s %+q: write host:port in visible ASCII characters", daemon.ErrConfig, key, value))
	}
	return nil
}

// resolveAdvertise defaults the advertised addresses to the listen addresses. It refuses wildcard addresses, which
// other machines cannot connect to.
func (c *Config) resolveAdvertise() error {
	for _, addr := range []struct {
		name, listen string
		advertised   *string
	}{{"peer", c.Listen.Peer, &c.Advertise.Peer}, {"api", c.Listen.API, &c.Advertise.API}} {
		if *addr.advertised == "" {
			*addr.advertised = addr.listen
		}
		if isWildcardAddress(*addr.advertised) {
			return fmt.Errorf(
				"%w: listen.%s %s is a wildcard address, which others cannot connect to: set advertise.%s to the host:port at which they reach this node",
				daemon.ErrConfig, addr.name, *addr.advertised, addr.name)
		}
	}
	if c.Genesis != nil && slices.ContainsFunc(c.Genesis.Endpoints, isWildcardAddress) {
		return fmt.Errorf("%w: genesis.endpoints goes into the cluster file for clients: write addresses that they can connect to", daemon.ErrConfig)
	}
	return nil
}

// isWildcardAddress reports whether an address stands for all interfaces, such as 0.0.0.0:7101 or :7101.
func isWildcardAddress(address string) bool {
	host, _, err := net.SplitHostPort(address)
	if err != nil {
		return false // checkNodeAddress reports malformed addresses
	}
	ip, err := netip.ParseAddr(host)
	return host == "" || (err == nil && ip.Unmap().IsUnspecified())
}

// checkArchive validates fsync and archive, and fills in their defaults. It refuses a kind of archive that this binary
// does not offer. In particular, a TEE binary does not offer bolt, which maps its file into memory and follows pointers
// that the host controls.
func (c *Config) checkArchive() error {
	switch c.Fsync {
	case "":
		c.Fsync = fsyncAlways
	case fsyncAlways, fsyncRelaxed:
	default:
		return fmt.Errorf("%w: fsync %q: remove the setting, because every write is synced", daemon.ErrConfig, c.Fsync)
	}
	if c.Archive == "" {
		c.Archive = archiveFile
	}
	isRemote := c.Archive == archiveRemote
	hasServer := c.ArchiveServer != ""
	if isRemote != hasServer {
		return fmt.Errorf("%w: archive: remote and archive_server: host:port must be set together", daemon.ErrConfig)
	}
	if c.Archive == archiveRemote {
		return daemon.Address("archive_server", c.ArchiveServer)
	}
	if c.Archive == archiveFile || c.Archives[c.Archive] != nil {
		return nil
	}
	why := "unknown kind of archive"
	if c.Archive == "bolt" {
		why = "a memory-mapped database is not supported in an enclave, only on simulated nodes; write remote and run claviger-archive next to the node"
	}
	return fmt.Errorf("%w: archive %q: %s; write %s", daemon.ErrConfig, c.Archive, why,
		strings.Join(append([]string{archiveFile, archiveRemote}, slices.Sorted(maps.Keys(c.Archives))...), " or "))
}

// archiveConstructor returns the constructor for the configured kind of archive. It returns nil for "file", the default.
func (c *Config) archiveConstructor() Archive {
	if c.Archive != archiveRemote {
		return c.Archives[c.Archive]
	}
	// A boot whose Raft store fails to open creates another archive, so the attempts are numbered. The calls are sequential,
	// so the counter needs no lock.
	attempt := uint16(0)
	return func(_ string, id raftstore.ServerID) (raftstore.Archive, error) {
		attempt++
		a, err := remote.Create(context.Background(), c.ArchiveServer, remote.Name{Attempt: attempt, Server: id}, remote.Options{})
		if err != nil {
			return nil, err // avoids returning a nil *remote.Archive in a non-nil interface
		}
		return a, nil
	}
}

// parseNodePolicy parses the constraints, tolerating the damage of copy and paste, and returns their canonical forms.
func (g *Genesis) parseNodePolicy() (list []string, err error) {
	for _, text := range g.NodePolicy {
		c, err := policy.ReadConstraint(text)
		if err != nil {
			return nil, fmt.Errorf("%w: genesis.node_policy: %w", daemon.ErrConfig, err)
		}
		list = append(list, c.String())
	}
	return list, nil
}

// parseMoves decodes the moves section, and returns nil if there is none. The node validates the number of moves.
func (g *Genesis) parseMoves() (*api.MovesAllowance, error) {
	if g.Moves == nil {
		return nil, nil
	}
	key, err := api.ParseID(g.Moves.By)
	if err != nil {
		return nil, fmt.Errorf("%w: genesis.moves.by is not a public key of 64 hex digits", daemon.ErrConfig)
	}
	return &api.MovesAllowance{Key: key, Allow: g.Moves.Allow}, nil
}

// parseMachines decodes the machines section, and returns nil if there is none. The node validates the lists.
func (g *Genesis) parseMachines() (*api.MachineLists, error) {
	if g.Machines == nil {
		return nil, nil
	}
	nodes, nodesErr := parseMachineList("nodes", g.Machines.Nodes)
	workloads, workloadsErr := parseMachineList("workloads", g.Machines.Workloads)
	return &api.MachineLists{Nodes: nodes, Workloads: workloads}, errors.Join(nodesErr, workloadsErr)
}

func parseMachineList(key string, texts []string) (api.MachineList, error) {
	var ids []api.ID
	for _, text := range texts {
		id, err := api.ParseID(text)
		if err != nil {
			return nil, fmt.Errorf("%w: genesis.machines.%s: %.80q is not 64 hex digits in lower case", daemon.ErrConfig, key, text)
		}
		ids = append(ids, id)
	}
	return api.NewMachineList(ids...), nil
}

// exceptions returns nil if there is no such section. The node validates the dates.
func (g *Genesis) exceptions() *api.Exceptions {
	if g.Exceptions == nil {
		return nil
	}
	accepted := func(d FirmwareDates) api.AcceptedFirmware {
		return api.AcceptedFirmware{SGX: d.SGX, TDX: d.TDX, SNP: d.SNP}
	}
	return &api.Exceptions{Nodes: accepted(g.Exceptions.Firmware.Nodes), Workloads: accepted(g.Exceptions.Firmware.Workloads)}
}

// parseOperators decodes the operators' keys. The node validates the threshold and the constraints.
func (g *Genesis) parseOperators() (api.Operators, error) {
	o := api.Operators{Threshold: g.Operators.Threshold}
	for _, text := range g.Operators.Keys {
		key, err := hex.DecodeString(text)
		if err != nil || len(key) != ed25519.PublicKeySize {
			return api.Operators{}, fmt.Errorf("%w: genesis.operators.keys: %q is not 64 hex digits", daemon.ErrConfig, text)
		}
		o.Keys = append(o.Keys, key)
	}
	return o, nil
}

// RestrictingKeys implements daemon.Restricting.
func (*Config) RestrictingKeys() []string {
	return []string{"min_epoch", "min_node_policy", "recovery.min_node_policy"}
}
