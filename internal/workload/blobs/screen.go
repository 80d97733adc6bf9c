package blobs

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/claviger/claviger/internal/pause"
	"github.com/claviger/claviger/internal/workload"
	"github.com/claviger/claviger/kds/api"
)

// screen refuses headers without a request for their key. It passes only the finite set of keys that the cluster may have, and remembers
// which of those have failed. Its methods run only in the Ring's queue for key requests.
type screen struct {
	*Ring
	failures workload.Allowance // of requests for a key that have failed

	roots    remembered[[]api.ID]
	refusals map[keyID]remembered[error]
}

// remembered is something that the cluster has said. It holds for some time, or until the policy's versions change.
type remembered[T any] struct {
	value  T
	until  time.Time
	policy workload.Policy
}

func remember[T any](value T, s *state, d time.Duration) remembered[T] {
	return remembered[T]{value: value, until: time.Now().Add(d), policy: s.Policy}
}

func (m remembered[T]) holds(s *state) bool {
	return m.policy == s.Policy && time.Now().Before(m.until)
}

// check returns nil if the cluster should be asked for the key.
func (c *screen) check(ctx context.Context, s *state, id keyID, called time.Time) (err error) {
	hasRoom := c.failures.HasRoom()
	if id.inherited != "" {
		err = c.checkInheritance(ctx, id, called, hasRoom)
	} else {
		s, err = c.checkCounter(ctx, s, id.version.Counter, called)
	}
	if err != nil {
		return err
	}
	if err := c.checkRoot(ctx, s, id.version); err != nil {
		return err
	}
	if earlier := c.refusals[id]; !hasRoom && earlier.holds(s) {
		return earlier.value
	}
	return nil
}

func (c *screen) checkInheritance(ctx context.Context, id keyID, called time.Time, hasRoom bool) error {
	notBefore := called.Add(-VersionLease)
	if hasRoom {
		notBefore = called
	}
	if err := c.cfg.Inheritance.Check(ctx, id.inherited, notBefore.Add(time.Nanosecond)); err != nil {
		c.failures.Take()
		return err
	}
	if id.version.Counter != 1 {
		return noSuchVersion("keys without a policy have only version 1")
	}
	return nil
}

// checkCounter also returns the state that it has used.
func (c *screen) checkCounter(ctx context.Context, s *state, counter uint64, called time.Time) (*state, error) {
	const maxUnseenRotations = 16 // far more than approvers can sign in a second
	isJustAhead := counter > s.Live.Counter && counter-s.Live.Counter <= maxUnseenRotations
	if isJustAhead && !s.AskedAt.After(called) {
		// Another replica may have sealed the blob just after a rotation. So wait until the next question is allowed.
		if pause.For(ctx, VersionLease-time.Since(s.AskedAt)) != nil {
			return nil, context.Cause(ctx)
		}
		if _, err := c.cfg.Session.AnswerSince(ctx, called); err != nil {
			return nil, err
		}
		s = c.state.Load()
	}
	switch {
	case s.Err != nil:
		return nil, s.Err
	case counter > s.Live.Counter:
		return nil, noSuchVersion("the newest is %d%s", s.Live.Counter, c.repairAdvice(s))
	case counter <= s.Live.Retired:
		return nil, noSuchVersion("the approvers of the policy have retired key version %d and all before it", s.Live.Retired)
	case counter <= s.Live.Disabled:
		return nil, api.NewProblem(api.CodeDisabled,
			fmt.Sprintf("version %d of the keys is disabled, until the approvers run 'claviger key enable %s'"+
				"; a revoked build that has had this version could then forge data", counter, c.policyID()))
	}
	return s, nil
}

func (c *screen) checkRoot(ctx context.Context, s *state, v api.Version) error {
	if v.Generation > s.Live.Generation { // the id of an own key has the generation 0 if it names its root
		return noSuchVersion("the cluster has no root of generation %d", v.Generation)
	}
	if v.GenerationID.IsZero() { // the blob is from a cluster whose roots had no ids yet
		return nil
	}
	if !c.roots.holds(s) {
		cluster, err := c.cfg.Cluster.Cluster(ctx)
		if err != nil {
			return err
		}
		c.roots = remember(cluster.GenerationIDs, s, workload.AllowancePeriod)
	}
	if !slices.Contains(c.roots.value, v.GenerationID) {
		return noSuchVersion("the cluster has no root with id %s%s", v.GenerationID, c.repairAdvice(s))
	}
	return nil
}

// noteFailure records a failed request for a key. Only screened ids are remembered, because their number is bounded.
func (c *screen) noteFailure(s *state, id keyID, err error, wasScreened bool) {
	c.failures.Take()
	switch {
	case wasScreened && refusesVersion(err):
		c.refusals[id] = remember(err, s, workload.AllowancePeriod)
	case wasScreened: // no answer shows when such a cause ends
		c.refusals[id] = remember(err, s, workload.PollInterval)
	}
}

// versionOf returns the version to request for an id that has passed check. It does not depend on the header's generation, which
// older nodes would refuse, and that refusal would then be remembered for the valid blobs too.
func (c *screen) versionOf(id keyID) api.Version {
	v := id.version
	if v.Generation == 0 {
		v.Generation = uint64(slices.Index(c.roots.value, v.GenerationID) + 1)
	}
	return v
}

// noSuchVersion returns the same kind of error as the cluster does.
func noSuchVersion(format string, args ...any) error {
	return api.NewProblem(api.CodeNotFound, "no such key version: "+fmt.Sprintf(format, args...))
}

func (c *screen) repairAdvice(s *state) string {
	if s.Live.Generation == api.FirstGeneration || !c.cfg.Keys.Governed() {
		return ""
	}
	return fmt.Sprintf(". If a recovery has lost it, the approvers run 'claviger repair %s'", c.policyID())
}

func (c *screen) policyID() string { return strings.TrimPrefix(c.cfg.Keys.Constraint(), "POLICY:") }
