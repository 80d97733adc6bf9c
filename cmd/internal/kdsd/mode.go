package kdsd

import (
	"cmp"
	"errors"
	"net"

	"github.com/spf13/pflag"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/manageapi"
)

// Mode is how a node becomes a member.
type Mode int

// The modes. To found a cluster means to bootstrap it.
const (
	Join        Mode = iota // join the running cluster that the cluster file names
	Found                   // bootstrap a new cluster, and write the cluster file
	FoundDoomed             // like Found, but without a recovery key, so that losing a quorum at once destroys all keys
	Recover                 // recover the cluster from survivors and archives, in a new epoch
	Rehearse                // ask for the shares of the recovery key, test them, and exit
)

// ModeFlags are the command-line flags that select how a node starts.
type ModeFlags struct {
	genesis, withoutRecoveryKey, recovery, rehearse bool

	// Setup is the flag --setup, with which operators manage the node over the network. See the function Setup.
	Setup bool
	// Door is the flag --door: the address of the setup endpoint. Operators configure and start the node through that
	// endpoint, which occupies the port of the node's API until the node serves.
	Door string

	management string // address of the management API; empty for the default
}

// Register adds the flags.
func (m *ModeFlags) Register(flags *pflag.FlagSet) {
	flags.BoolVar(&m.genesis, "genesis", false, "bootstrap a new cluster; use this only once, on the first node")
	flags.BoolVar(&m.withoutRecoveryKey, "without-recovery-key", false,
		"with --genesis: create no recovery key, so all keys are lost permanently if a quorum of nodes is lost at once")
	flags.BoolVar(&m.recovery, "recover", false, "recover a cluster that has lost its quorum; needs the operators' approval")
	flags.BoolVar(&m.rehearse, "rehearse", false, "test the shares of the recovery key without recovering anything")
	flags.BoolVar(&m.Setup, "setup", false, "for a machine without login: 'claviger cluster apply' manages the node over the network; CONFIG may be missing")
	flags.StringVar(&m.Door, "door", ":7201", "with --setup: `address` of the setup endpoint, on the same port as the node's API")
	flags.StringVar(&m.management, "management", "", "with --setup: `address` of the management API (default: that of --door, 300 ports higher)")
}

// managementAddress returns the value of --management, or derives the default from the setup endpoint's address.
func (m *ModeFlags) managementAddress(setupAddress net.Addr) string {
	// A node's ports are at fixed offsets above its peer port. The setup endpoint listens on the API's port.
	const (
		apiOffset        = 100
		managementOffset = manageapi.ManagementAbove
	)
	at := *setupAddress.(*net.TCPAddr)
	peerPort := at.Port - apiOffset
	at.Port = peerPort + managementOffset
	return cmp.Or(m.management, at.String())
}

// Mode returns the mode that the flags select, or a usage error if they contradict each other.
func (m *ModeFlags) Mode() (Mode, error) {
	switch {
	case m.Setup && (m.genesis || m.recovery || m.rehearse):
		return Join, cli.Usagef("--setup cannot be combined with another start mode: the operators choose the mode, or the files genesis.once and recover.once do")
	case m.genesis && m.recovery:
		return Join, cli.Usagef("--genesis bootstraps a new cluster and --recover restores an existing one: give only one of them")
	case m.rehearse && (m.genesis || m.recovery):
		return Join, cli.Usagef("--rehearse cannot be combined with another start mode")
	case m.withoutRecoveryKey && !m.genesis:
		return Join, cli.Usagef("--without-recovery-key requires --genesis: it applies only when a cluster is bootstrapped")
	case m.withoutRecoveryKey:
		return FoundDoomed, nil
	case m.genesis:
		return Found, nil
	case m.recovery:
		return Recover, nil
	case m.rehearse:
		return Rehearse, nil
	}
	return Join, nil
}

// Founds reports whether the mode bootstraps a new cluster.
func (m Mode) Founds() bool { return m == Found || m == FoundDoomed }

// unfinishedError returns an error if a node was stopped before it completed a bootstrap, recovery or rehearsal. It
// returns nil if the node had become ready, or was only joining.
func (m Mode) unfinishedError(ready <-chan struct{}) error {
	select {
	case <-ready:
		return nil
	default:
	}
	switch m {
	case Found, FoundDoomed:
		return errors.New("stopped before the cluster was bootstrapped")
	case Recover:
		return errors.New("stopped before the cluster was recovered")
	case Rehearse:
		return errors.New("stopped before the shares were tested, so they are not known to work")
	}
	return nil
}
