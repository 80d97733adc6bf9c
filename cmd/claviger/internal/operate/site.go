// Package operate has the commands that manage a cluster through its machines' management API: 'cluster apply', 'snapshot' and 'logs'.
// DESIGN.md explains how apply keeps the quorum.
package operate

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"path/filepath"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/cluster"
	"github.com/claviger/claviger/cmd/claviger/internal/clusterspec"
	"github.com/claviger/claviger/cmd/claviger/internal/clusterstatus"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/internal/nodepolicy"
	"github.com/claviger/claviger/internal/pause"
	"github.com/claviger/claviger/kds/api"
)

// Command returns 'claviger cluster', with the commands of this package added.
func Command(s *cli.Streams) *cobra.Command {
	group := cluster.Command(s)
	group.AddCommand(applyCommand(s), cluster.RestoreCommand(s, applyAfterRestore), snapshotCommand(s), logsCommand(s))
	return group
}

const (
	answerTime   = 45 * time.Second // for a machine's status and evidence, and for the cluster's status
	pollInterval = 500 * time.Millisecond
)

// site is an operators' folder with its description and its management keys.
type site struct {
	cluster.Site
	keyFiles []string

	keys  []tls.Certificate // the first one claims new machines
	spec  *clusterspec.Spec
	epoch uint64 // the lowest to accept; 0 until the cluster was read
}

func (s *site) register(streams *cli.Streams, cmd *cobra.Command) {
	s.Streams = streams
	cmd.Flags().StringArrayVar(&s.keyFiles, "management-key", nil, "`file` with a management key, which is tried before DIR/setup.key; may be repeated")
	cmd.Flags().StringVar(&s.Sim, "sim", "", connect.WorldHelp+", if the machines are simulated")
	cmd.Flags().DurationVar(&s.Timeout, "timeout", 10*time.Minute, "wait this long for a machine")
}

func (s *site) path(name string) string { return filepath.Join(s.Dir, name) }

func (s *site) has(name string) bool { return manageapi.Folder(s.Dir).Has(name) }

func (s *site) open(dir string) (err error) {
	if s.Dir = dir; filepath.Base(dir) == clusterspec.File {
		s.Dir = filepath.Dir(dir)
	}
	if s.Timeout <= 0 {
		return cli.Usagef("--timeout must be above zero")
	}
	if len(s.keyFiles) == 0 || s.has(clusterspec.SetupKeyFile) {
		s.keyFiles = append(s.keyFiles, s.path(clusterspec.SetupKeyFile))
	}
	for _, name := range s.keyFiles {
		key, err := cluster.ReadOperator(s.Streams, name)
		if err != nil {
			return fmt.Errorf("%w\nSpecify the folder of 'claviger cluster init', and your key with --management-key. If all admin keys are lost, see docs/how-to/nodes.md", err)
		}
		certificate, err := manageapi.Certificate(key)
		if err != nil {
			return err
		}
		s.keys = append(s.keys, certificate)
	}
	s.spec, err = clusterspec.Load(s.Dir, publicKey(s.keys[0]))
	return err
}

func publicKey(key tls.Certificate) string { return fmt.Sprintf("%x", key.Leaf.PublicKey) }

func (s *site) connection() *connect.Flags {
	return &connect.Flags{Streams: s.Streams, Cluster: s.path(manageapi.ClusterFile), Sim: s.Sim, Timeout: min(s.Timeout, answerTime), MinEpoch: s.epoch}
}

// readCluster returns the cluster's status, with a verified node policy.
func (s *site) readCluster(ctx context.Context) (view *clusterstatus.View, err error) {
	if s.epoch == 0 {
		if s.epoch, err = s.findEpoch(ctx); err != nil {
			return nil, err
		}
	}
	err = s.connection().Look(ctx, func(ctx context.Context, v *connect.View) error {
		view = clusterstatus.Status(ctx, v)
		if _, err := view.Policy(v.Manifest); err != nil {
			return err
		}
		return errors.Join(ctx.Err(), clusterspec.CheckPolicy(s.Dir, &view.Cluster))
	})
	return view, err
}

func memberOf(view *clusterstatus.View, slot string) api.Member {
	for _, m := range view.Members {
		if m.Slot == slot {
			return m
		}
	}
	return api.Member{}
}

var errUnmanaged = errors.New("it serves, but its management API does not answer. Open that port in the firewall, or update an image of release 0.9 or earlier")

// machine is what one machine has proved. Attested is nil if there is a problem.
type machine struct {
	clusterspec.Machine
	*cluster.Attested
	problem error

	remote cluster.Remote
	key    tls.Certificate // of remote
	obeys  bool            // remote is the management API, and the key has the wanted role
}

func (m *machine) String() string {
	if m.Functions {
		return "function host " + m.Name
	}
	return "node " + m.Name
}

func (m *machine) serves() bool { return m.problem == nil && m.Status.State == manageapi.Serving }

// runs checks the machine's code. A machine whose TCB has fallen behind must stay manageable.
func (m *machine) runs(constraints []string) error {
	if err := m.Satisfies(constraints); !errors.Is(err, nodepolicy.ErrOutdated) {
		return err
	}
	return nil
}

// checkMember compares a serving node with the cluster's list of members.
func (m *machine) checkMember(view *clusterstatus.View) error {
	switch {
	case m.Status.Cluster != view.ClusterID:
		return fmt.Errorf("it serves another cluster, %.16s…. Check its address", m.Status.Cluster)
	case m.Status.ServerID != memberOf(view, m.Name).ServerID:
		return fmt.Errorf("it does not hold the slot %s. Compare its address with 'claviger cluster status'", m.Name)
	}
	return nil
}

// connect finds the first key that has a role on the machine. Its error wraps cluster.ErrSilent or cluster.ErrForeign.
func (s *site) connect(ctx context.Context, m *machine, role manageapi.Role) error {
	for _, m.key = range s.keys {
		m.remote = cluster.NewRemote(m.Management(), m.key)
		status, err := m.remote.Probe(ctx)
		if m.obeys = err == nil && status.Role.Includes(role); m.obeys || errors.Is(err, cluster.ErrSilent) {
			return err
		}
	}
	return fmt.Errorf("your key lacks the role %s at %s: %w", role, m.Management(), cluster.ErrForeign)
}

// connectUnclaimed reaches a machine that is still open to its first order. Cause is why connect has failed.
func (s *site) connectUnclaimed(ctx context.Context, m *machine, cause error) error {
	address := m.API()
	if m.Functions {
		address = m.Management()
	}
	m.key, m.remote = s.keys[0], cluster.NewRemote(address, s.keys[0])
	switch status, err := m.remote.Probe(ctx); {
	case errors.Is(cause, cluster.ErrSilent) && errors.Is(err, cluster.ErrRejected):
		return fmt.Errorf("%s: %w", m.Management(), errUnmanaged)
	case errors.Is(cause, cluster.ErrSilent):
		return fmt.Errorf("%w.\nCheck its address, the firewall and its serial console. If it is permanently gone, replace it in %s", cause, clusterspec.File)
	case err != nil:
		return cause
	case status.Claimed && !status.Yours && !s.TakeOver:
		return fmt.Errorf("%w. If it has no data yet, --take-over takes it back", cause)
	}
	return nil
}

// inspect attests a machine, and reads its status.
func (s *site) inspect(ctx context.Context, described clusterspec.Machine, role manageapi.Role) *machine {
	ctx, cancel := context.WithTimeout(ctx, min(s.Timeout, answerTime))
	defer cancel()
	m := &machine{Machine: described}
	if m.problem = s.connect(ctx, m, role); m.problem != nil {
		m.problem = s.connectUnclaimed(ctx, m, m.problem)
	}
	if m.problem == nil {
		m.Attested, m.problem = s.Attest(ctx, m.remote)
	}
	if m.problem == nil && m.Simulated != (s.spec.Sim != nil) {
		m.Attested, m.problem = nil, errors.New("a cluster cannot mix simulated and real machines")
	}
	return m
}

func (s *site) inspectAll(ctx context.Context, described []clusterspec.Machine, role manageapi.Role) ([]*machine, error) {
	machines := make([]*machine, len(described))
	var inspecting sync.WaitGroup
	for i := range described {
		inspecting.Go(func() { machines[i] = s.inspect(ctx, described[i], role) })
	}
	inspecting.Wait()
	seen := map[[64]byte]*machine{}
	for _, m := range machines {
		if m.problem != nil {
			continue
		}
		if other := seen[m.Process]; other != nil {
			return nil, cli.Usagef("the addresses of %s and %s lead to the same machine; correct %s", other, m, s.path(clusterspec.File))
		}
		seen[m.Process] = m
	}
	return machines, ctx.Err()
}

func problemsOf(machines []*machine) (all error) {
	for _, m := range machines {
		if m.problem != nil {
			all = errors.Join(all, fmt.Errorf("%s: %w", m, m.problem))
		}
	}
	return all
}

// poll repeats check until it returns nil. After the timeout it returns the last reason. The timeout never cuts a check short, so
// that reason is a real one.
func (s *site) poll(ctx context.Context, check func() error) error {
	return pollFor(ctx, s.Timeout, check)
}

func pollFor(ctx context.Context, timeout time.Duration, check func() error) error {
	for deadline := time.Now().Add(timeout); ; {
		reason := check()
		if reason == nil {
			return nil
		}
		if time.Now().After(deadline) {
			return fmt.Errorf("after %s: %w", timeout, reason)
		}
		if err := pause.For(ctx, pollInterval); err != nil {
			return err
		}
	}
}
