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

const (
	Join        Mode = iota // the cluster in the cluster file, which is running
	Found                   // a new cluster, and write the cluster file
	FoundDoomed             // the same without a recovery key
	Recover                 // the cluster in the cluster file, from survivors and archives, in a new epoch
	Rehearse                // ask for the shares of the recovery key, see that they work, and end
)

// ModeFlags are the flags of a daemon that say how it begins.
type ModeFlags struct {
	genesis, doomed, recovery, rehearse bool

	Setup bool   // the node runs behind a door: see Setup
	Door  string // its address

	management string
}

// Register adds the flags.
func (m *ModeFlags) Register(flags *pflag.FlagSet) {
	flags.BoolVar(&m.genesis, "genesis", false, "bootstrap a new cluster; use this only once, on the first node")
	flags.BoolVar(&m.doomed, "without-recovery-key", false, "with --genesis: create no recovery key, so all keys are lost permanently if a quorum of nodes is lost at once")
	flags.BoolVar(&m.recovery, "recover", false, "recover a cluster that has lost its quorum; needs the operators' approval")
	flags.BoolVar(&m.rehearse, "rehearse", false, "test the shares of the recovery key without recovering anything")
	flags.BoolVar(&m.Setup, "setup", false, "for a machine without login: 'claviger cluster apply' manages the node over the network; CONFIG may be missing")
	flags.StringVar(&m.Door, "door", ":7201", "with --setup: `address` of the setup endpoint, on the same port as the node's API")
	flags.StringVar(&m.management, "management", "", "with --setup: `address` of the management API (default: that of --door, 300 ports higher)")
}

func (m *ModeFlags) managementAddress(doorAddress net.Addr) string {
	const apiAbove = 100 // the peer port
	at := *doorAddress.(*net.TCPAddr)
	at.Port += manageapi.ManagementAbove - apiAbove
	return cmp.Or(m.management, at.String())
}

// Mode checks the flags.
func (m *ModeFlags) Mode() (Mode, error) {
	switch {
	case m.Setup && (m.genesis || m.recovery || m.rehearse):
		return Join, cli.Usagef("--setup cannot be combined with another start mode: the operators choose the mode, or the files genesis.once and recover.once do")
	case m.genesis && m.recovery:
		return Join, cli.Usagef("--genesis bootstraps a new cluster and --recover restores an existing one: give only one of them")
	case m.rehearse && (m.genesis || m.recovery):
		return Join, cli.Usagef("--rehearse cannot be combined with another start mode")
	case m.doomed && !m.genesis:
		return Join, cli.Usagef("--without-recovery-key requires --genesis: it applies only when a cluster is bootstrapped")
	case m.doomed:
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

// Founds reports whether the mode makes a new cluster.
func (m Mode) Founds() bool { return m == Found || m == FoundDoomed }

// unfinished says what a node that was told to stop has not done, where somebody has asked for more than a member.
func (m Mode) unfinished(ready <-chan struct{}) error {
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
