//go:build linux

package guest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/userinput"
	"github.com/claviger/claviger/internal/lifecycle/holder"
	"github.com/claviger/claviger/internal/lifecycle/workloadkeys"
	"github.com/claviger/claviger/internal/platform"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
	"github.com/claviger/claviger/policy"
)

// Source finds out about the machine. Every command has one of its own, which may add flags.
type Source interface {
	Register(cmd *cobra.Command)
	// Open returns where the command runs, and what keys are bound to as the machine's configuration says; empty: exactly this image.
	Open(ctx context.Context) (p *platform.Place, bound string, err error)
}

// startTimeout is how long a disk or a program waits for its cluster at the start: long enough for the nodes to boot after a loss of power.
const startTimeout = 15 * time.Minute

// silentWait is how long a command waits for its cluster before it says so.
const silentWait = 30 * time.Second

// flags are those of all commands that ask for keys.
type flags struct {
	s       *cli.Streams
	source  Source
	sandbox *Sandbox
	policy  string
	timeout time.Duration

	requirePolicy bool
}

func (f *flags) register(s *cli.Streams, source Source, cmd *cobra.Command, timeout time.Duration) {
	f.s, f.source, f.sandbox = s, source, sandboxOf(source)
	source.Register(cmd)
	cmd.Flags().StringVar(&f.policy, "policy", "", "constraint that keys are bound to, such as `POLICY:<id>`; defaults to the configured policy, or else to exactly this image")
	cmd.Flags().BoolVar(&f.requirePolicy, "require-policy", false, "refuse to work without a policy, because a new image or new firmware would lose the data")
	cmd.Flags().DurationVar(&f.timeout, "timeout", timeout, "how long to try to reach the cluster")
}

// session asks a cluster for the keys of a guest.
type session struct {
	client    *client.Client
	timeout   time.Duration // for one key
	endpoints []string
	keys      *workloadkeys.Keys // of policy
	warn      func(string)
	moves     ownMoves

	id     api.ID
	image  string // the constraint that exactly this image satisfies
	policy string // what new keys are bound to
	from   string // what else a disk may be bound to that gets a new key; usually nothing

	pod      bool // the evidence may be that of another guest, so image is empty
	rekeying bool // the user has asked to bind a disk to policy, so the disk may still be bound to image
}

// open calls use with a session.
func (f *flags) open(ctx context.Context, use func(context.Context, *session) error) error {
	if f.timeout <= 0 {
		return cli.Usagef("--timeout %s: write a duration above zero, such as 1m", f.timeout)
	}
	if err := f.sandbox.checkFlags(f.policy); err != nil {
		return err
	}
	if f.sandbox.Pod != "" {
		fmt.Fprintf(f.s.Err, "claviger: WARNING: %s\n", podWarning)
	}
	place, bound, err := f.source.Open(ctx)
	if err != nil {
		return err
	}
	defer place.Close()
	if err := f.sandbox.checkCluster(place.Cluster.ClusterID); err != nil {
		return err
	}
	bound = cmp.Or(f.policy, bound)
	s := &session{id: place.Cluster.ClusterID, endpoints: place.Cluster.Endpoints, timeout: f.timeout, pod: f.sandbox.Pod != ""}
	if !s.pod {
		s.image, err = holder.Constraint(ctx, place)
	}
	// An SEV-SNP guest cannot name its own image, and needs no such name with a policy.
	if err != nil && (bound == "" || !errors.Is(err, policy.ErrUnknownKernel)) {
		return err
	}
	s.policy = s.image
	if bound != "" {
		c, err := userinput.ParseConstraint("policy", bound)
		if err != nil {
			return err
		}
		s.policy = c.String()
	}
	if f.requirePolicy && !strings.HasPrefix(s.policy, "POLICY:") {
		return cli.Usagef("this guest has no policy, so a new image or new firmware would lose its data: write 'policy: POLICY:<id>' into %s. "+
			"To continue without a policy, pass --require-policy=false", configFile)
	}
	if s.client, err = holder.Client(place, 0); err != nil {
		return err
	}
	defer s.client.Close()
	s.keys = workloadkeys.New(s.client, s.policy)
	s.warn = func(text string) { fmt.Fprintf(f.s.Err, "claviger: %s\n", cli.Plain(text)) }
	if s.pod {
		if err := s.checkPod(ctx, place.TEE); err != nil {
			return err
		}
	}
	return use(ctx, s)
}

// explained says what to do about a cluster that does not answer.
func explained(err error, endpoints []string) error {
	if !errors.Is(err, context.DeadlineExceeded) {
		return err
	}
	do := "check that its nodes are running, and that this machine can reach them"
	if errors.Is(err, syscall.ECONNREFUSED) {
		do = "nothing listens there: check that its nodes are running, and that the cluster file has their addresses"
	}
	return fmt.Errorf("no keys: the cluster did not answer at %s: %w; %s", strings.Join(endpoints, ", "), err, do)
}

// within gives calls to the cluster the timeout.
func (s *session) within(ctx context.Context, call func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, s.timeout)
	defer cancel()
	attempt := func() error {
		if s.timeout >= startTimeout {
			defer time.AfterFunc(silentWait, func() {
				s.warn(fmt.Sprintf("waiting for the cluster at %s, for up to %s", strings.Join(s.endpoints, ", "), s.timeout))
			}).Stop()
		}
		return call(ctx)
	}
	err := attempt()
	if s.timeout >= startTimeout && waitsForApprovers(err) {
		s.warn(fmt.Sprintf("%v; waiting for up to %s", err, s.timeout))
		for again := err; waitsForApprovers(again) && ctx.Err() == nil; {
			select {
			case <-ctx.Done():
			case <-time.After(askApproversEvery):
				if again = attempt(); again == nil || ctx.Err() == nil { // the end of the wait must not hide its cause
					err = again
				}
			}
		}
	}
	return s.withAdmission(explained(err, s.endpoints))
}

// withAdmission adds the command that lets this image in, if the policy's lines refuse it.
func (s *session) withAdmission(err error) error {
	id, governed := strings.CutPrefix(s.policy, "POLICY:")
	p, refused := errors.AsType[*api.Problem](err)
	if s.pod && refused && slices.ContainsFunc(p.Failures, identifiesPod) {
		return fmt.Errorf("%w; %s", err, podRemedy)
	}
	if !governed || !refused || !namesOtherImages(p.Failures) {
		return err
	}
	build, _, _ := strings.Cut(cmp.Or(s.image, "MEASUREMENTS-OF-THE-IMAGE"), " SEC:")
	return fmt.Errorf("%w; if this image should have access, the policy's approvers can allow it: claviger policy allow %s %s --key KEY", err, id, build)
}

var measurementClause = regexp.MustCompile(`^(allow|TEE|C|S|TD|SNP|SNPKEY|RTMR\d|PCR\d+|NITRO(TPM)?(_PCR\d+)?)$`)

// namesOtherImages reports whether each line of a policy fails for a measurement. If one fails only for the machine, no new line helps.
func namesOtherImages(failures []api.Failure) bool {
	line := func(f api.Failure) string { return strings.SplitN(f.Alternative, ":", 2)[0] } // as in "allow 2: C:…"
	return len(failures) > 0 && !slices.ContainsFunc(failures, func(f api.Failure) bool {
		return !slices.ContainsFunc(failures, func(g api.Failure) bool { return line(g) == line(f) && measurementClause.MatchString(g.Clause) })
	})
}

const askApproversEvery = 3 * time.Second

// waitsForApprovers reports whether one statement of the policy's approvers ends a refusal.
func waitsForApprovers(err error) bool {
	return errors.Is(err, workloadkeys.ErrDisabled) || errors.Is(err, workloadkeys.ErrWaiting)
}

// trusts reports whether this guest accepts a disk that is bound to a constraint. A guest with a policy does not trust the constraint of its
// own image. That constraint omits RTMR0, and PCR2 on Azure, so the host can obtain its keys on a machine that the policy refuses.
func (s *session) trusts(constraint string) bool {
	return constraint != "" && (constraint == s.policy || constraint == s.from || (s.rekeying && constraint == s.image))
}
