//go:build linux

package guest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/userinput"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/internal/platform"
	"github.com/claviger/claviger/internal/refusal"
	"github.com/claviger/claviger/internal/workload/admission"
	"github.com/claviger/claviger/internal/workload/holder"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

// Source provides the platform on which a command runs: real hardware or the simulator. Each command has its own Source.
type Source interface {
	// Register adds the source's flags to a command.
	Register(cmd *cobra.Command)
	// Open returns the platform, and the constraint to which the machine's configuration binds keys. The constraint is empty if the
	// configuration has none.
	Open(ctx context.Context) (p *platform.Place, bound string, err error)
}

// startTimeout is the default timeout of the commands that run at boot. It is long enough for the cluster's nodes to boot after a
// power loss. With this timeout or a longer one, a command also waits for the policy's approvers.
const startTimeout = 15 * time.Minute

// flags are the flags of all commands that request keys.
type flags struct {
	s       *cli.Streams
	source  Source
	sandbox *Sandbox
	policy  string
	timeout time.Duration

	requirePolicy bool
	cmd           *cobra.Command
}

func (f *flags) register(s *cli.Streams, source Source, cmd *cobra.Command, timeout time.Duration) {
	f.s = s
	f.source = source
	f.cmd = cmd
	f.sandbox = sandboxOf(source)
	source.Register(cmd)
	cmd.Flags().StringVar(&f.policy, "policy", "",
		"constraint that keys are bound to, such as `POLICY:<id>`, or TEAM/NAME on the simulator; defaults to the configured policy")
	cmd.Flags().BoolVar(&f.requirePolicy, "require-policy", true,
		"refuse to work without a policy or a constraint; if you write the flag out, a constraint is not enough. "+
			"With =false, keys default to exactly this image, so a new image or new firmware loses the data")
	cmd.Flags().DurationVar(&f.timeout, "timeout", timeout, "how long to wait for a quote, and for the cluster")
}

// session is a guest's connection to its cluster, for the duration of one command.
type session struct {
	place     *platform.Place
	client    *client.Client
	timeout   time.Duration // applies to each key separately
	endpoints []string
	keys      *workloadkeys.Keys // the keys that are bound to the constraint in the field policy
	explainer *admission.Explainer
	warn      func(string)
	moves     ownMoves

	unconnected atomic.Bool  // the client has not reached a node yet
	waited      atomic.Int64 // the time.Duration that waitAtStart has taken from the first call

	clusterID api.ID
	image     string // the constraint that exactly this image satisfies
	policy    string // the constraint that new keys are bound to
	from      string // the value of --from: another constraint that a disk or a key may be bound to
}

// withSession opens the platform, connects to the cluster, and passes the session to the callback.
func (f *flags) withSession(ctx context.Context, use func(context.Context, *session) error) error {
	if f.timeout <= 0 {
		return cli.Usagef("--timeout %s: write a duration above zero, such as 1m", f.timeout)
	}
	if err := f.sandbox.checkFlags(f.policy); err != nil {
		return err
	}

	place, bound, err := f.source.Open(ctx)
	if err != nil {
		return err
	}
	defer place.Close()
	if err := f.sandbox.checkCluster(place.Cluster.ClusterID); err != nil {
		return err
	}

	sess := &session{
		place:     place,
		clusterID: place.Cluster.ClusterID,
		endpoints: place.Cluster.Endpoints,
		timeout:   f.timeout,
	}
	sess.client, err = holder.Client(place)
	if err != nil {
		return err
	}
	defer sess.client.Close()
	sess.unconnected.Store(true)
	sess.warn = func(text string) { fmt.Fprintf(f.s.Err, "claviger: %s\n", cli.Plain(text)) }
	quoted, err := sess.awaitQuote(ctx)
	if err != nil {
		return err
	}
	configured := cmp.Or(f.policy, bound)
	if err := sess.setConstraints(ctx, quoted, configured); err != nil {
		return err
	}
	if err := place.Cluster.CheckPolicy(sess.policy, policySetting); err != nil {
		return &cli.UsageError{Err: err}
	}
	if err := f.checkPolicyRequired(configured, sess.policy); err != nil {
		return err
	}

	logMachineID(ctx, f.s, quoted)
	sess.keys = workloadkeys.New(sess.client, sess.policy)
	sess.explainer = &admission.Explainer{Cluster: sess.client, TEE: quoted, Constraint: sess.policy}
	return use(ctx, sess)
}

// policySetting says where a guest's policy is set.
const policySetting = "--policy or 'policy' in guest.yaml"

// checkPolicyRequired refuses a guest whose keys would belong to no policy. A constraint that the user has configured passes,
// unless --require-policy is written out, as in the systemd units.
func (f *flags) checkPolicyRequired(configured, constraint string) error {
	choseConstraint := configured != "" && !f.cmd.Flags().Changed("require-policy")
	if !f.requirePolicy || choseConstraint || strings.HasPrefix(constraint, "POLICY:") {
		return nil
	}
	return cli.Usagef("this guest has no policy, so a new image or new firmware would lose its data\n"+
		"For a new workload, create a policy as in docs/how-to/policies.md, or with 'claviger init guest' on the simulator. "+
		"Then pass --policy POLICY:<id>, or write 'policy: POLICY:<id>' into %s.\n"+
		"If this image has data without a policy, pass --require-policy=false, and migrate it as in docs/how-to/handover.md",
		configFile)
}

// setConstraints sets the session's image and policy. The argument configured is the constraint from the flags or the
// configuration. If it is empty, keys are bound to exactly this image.
func (sess *session) setConstraints(ctx context.Context, tee enclave.TEE, configured string) error {
	image, err := holder.Constraint(ctx, tee, configured != "")
	if err != nil {
		return err
	}
	sess.image = image
	if configured == "" {
		sess.policy = sess.image
		return nil
	}
	// A real guest must have the id in its measured configuration, because only the id identifies the policy's approvers.
	if sess.place.Root.Simulated && userinput.IsPolicyName(configured) {
		return sess.withTimeout(ctx, func(ctx context.Context) error {
			p, err := sess.client.Policy(ctx, configured)
			if err != nil {
				return err
			}
			sess.policy = "POLICY:" + p.ID.String()
			return nil
		})
	}
	c, err := userinput.ParseConstraint("policy", configured)
	if err != nil {
		return err
	}
	sess.policy = c.String()
	return nil
}

// explainTimeout adds a remedy to the error for a cluster that did not answer in time. It returns other errors unchanged, also
// that of a closed policy, which has its own remedy.
func explainTimeout(err error, endpoints []string) error {
	if !errors.Is(err, context.DeadlineExceeded) || refusal.RepairOf(err) != refusal.NoRepair || holder.IsQuoteFailure(err) {
		return err
	}
	advice := "check that its nodes are running, and that this machine can reach them"
	if errors.Is(err, syscall.ECONNREFUSED) {
		advice = "nothing listens there: check that its nodes are running, and that the cluster file has their addresses"
	}
	return fmt.Errorf("no keys: the cluster did not answer at %s: %w; %s", strings.Join(endpoints, ", "), err, advice)
}

// explainOtherCluster adds a remedy to the error for addresses that lead to another cluster. It returns other errors unchanged.
func explainOtherCluster(err error) error {
	if !errors.Is(err, ratls.ErrClusterID) || errors.Is(err, context.DeadlineExceeded) { // after a timeout, other nodes may be right
		return err
	}
	return fmt.Errorf("no keys: an address leads to another cluster than the pinned one\n%w\n"+
		"Give this workload the addresses of the pinned cluster, which 'claviger cluster status' shows", err)
}

// explainConnection adds a remedy to an error that concerns the connection to the cluster.
func (sess *session) explainConnection(err error) error {
	return holder.ExplainMinimums(explainOtherCluster(explainTimeout(err, sess.endpoints)))
}

// withTimeout runs a call to the cluster under the session's timeout, and adds a remedy to its error. If the timeout is at least
// startTimeout, it repeats a refused call until approvers or operators have lifted the refusal.
func (sess *session) withTimeout(ctx context.Context, call func(context.Context) error) error {
	if err := sess.awaitCluster(ctx); err != nil {
		return sess.explainConnection(err)
	}
	ctx, cancel := context.WithTimeout(ctx, sess.timeout-time.Duration(sess.waited.Swap(0)))
	defer cancel()
	var warning sync.Once
	mustWait := func(err error) bool {
		if sess.timeout < startTimeout || !holder.IsCurable(err) {
			return false
		}
		warning.Do(func() { sess.warnOfRefusal(err) })
		return true
	}
	err := holder.AwaitApproval(ctx, mustWait, func(ctx context.Context) error { return sess.callAndWarnIfSlow(ctx, call) })
	return sess.explainRefusal(ctx, sess.explainConnection(err))
}

// warnOfRefusal says which refusal the command is waiting to see lifted.
func (sess *session) warnOfRefusal(err error) {
	if !holder.NeedsException(err) {
		sess.warn(fmt.Sprintf("%v; waiting for up to %s", err, sess.timeout))
		return
	}
	sess.warn(fmt.Sprintf("%s for up to %s: %v", holder.WaitingFor(err), sess.timeout, sess.explainWeakConstraint(err)))
}

// explainWeakConstraint adds the lines for cluster.yaml to the refusal of a constraint that this command uses.
func (sess *session) explainWeakConstraint(err error) error {
	return holder.ExplainWeakConstraint(err, policySetting, sess.policy, sess.from)
}

// explainRefusal adds the cause and the remedy to the policy's refusal of this guest.
func (sess *session) explainRefusal(ctx context.Context, err error) error {
	if sess.explainer == nil { // the policy is still being looked up
		return err
	}
	return sess.explainWeakConstraint(sess.explainer.ExplainDenial(ctx, err))
}
