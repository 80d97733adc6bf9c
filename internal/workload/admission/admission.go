// Package admission tells the owner of a refused workload why its policy refuses it, and what can be done about that.
package admission

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/internal/buildmatch"
	"github.com/claviger/claviger/internal/refusal"
	"github.com/claviger/claviger/internal/remedy"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/policy"
)

const (
	lookupTimeout = 5 * time.Second // an explanation must not delay the refusal for long
	reuseFor      = time.Minute     // a refused workload keeps asking, and a history is much larger than a request
)

// Cluster returns a policy with its verified history. *client.Client implements it.
type Cluster interface {
	Policy(ctx context.Context, which string) (api.Policy, error)
}

// Explainer explains the refusals of one workload. It is safe for concurrent use.
type Explainer struct {
	Cluster    Cluster
	TEE        enclave.TEE
	Constraint string // that the workload's keys are bound to
	Approver   string // the key file in printed commands; optional

	mu        sync.Mutex
	last      explanation
	lastFor   string // the refusal that last explains
	lastUntil time.Time
}

// explanation is the text that precedes a refusal.
type explanation struct {
	lines    []string      // the cause, and then the remedy
	failures []api.Failure // the failed clauses that remain worth reading
}

// explainedError is a refusal with its explanation.
type explainedError struct {
	text string
	err  error
}

func (e *explainedError) Error() string { return e.text }
func (e *explainedError) Unwrap() error { return e.err }

// Explain is like ExplainDenial, but also says how to create a missing policy.
func (e *Explainer) Explain(ctx context.Context, err error) error {
	problem := e.unexplainedProblem(err)
	// ErrRetired and ErrNoVersion have the same code as a missing policy.
	isAboutVersion := errors.Is(err, workloadkeys.ErrRetired) || errors.Is(err, workloadkeys.ErrNoVersion)
	if problem == nil || problem.Code != api.CodeNotFound || isAboutVersion {
		return e.ExplainDenial(ctx, err)
	}
	text := fmt.Sprintf("%v; if the policy has not been created yet, run: claviger policy propose FILE --key %s", err, e.keyFlag())
	return &explainedError{text, err}
}

// unexplainedProblem returns the cluster's refusal in err, or nil if there is nothing to explain.
func (e *Explainer) unexplainedProblem(err error) *api.Problem {
	if _, isExplained := errors.AsType[*explainedError](err); isExplained || !strings.HasPrefix(e.Constraint, "POLICY:") {
		return nil
	}
	problem, _ := errors.AsType[*api.Problem](err)
	return problem
}

// ExplainDenial puts the cause and the remedy in front of a policy's refusal of this build. It returns any other error, including
// nil, unchanged.
func (e *Explainer) ExplainDenial(ctx context.Context, err error) error {
	problem := e.unexplainedProblem(err)
	if problem == nil || !refusesBuild(problem) {
		return err
	}
	found := e.explanationOf(ctx, problem)
	brief := *problem
	brief.Failures = found.failures
	original := strings.Replace(err.Error(), problem.Error(), brief.Error(), 1)
	return &explainedError{strings.Join(found.lines, "\n") + "\n" + original, err}
}

// refusesBuild reports whether a problem says that no entry allows the workload. A policy can also refuse a single key.
func refusesBuild(problem *api.Problem) bool {
	isAboutEntries := func(f api.Failure) bool { return f.Clause == "allow" || refusal.EntryOf(f) != 0 }
	return problem.Code == api.CodePolicyDenied && refusal.KindOf(problem).IsVerdict() &&
		slices.ContainsFunc(problem.Failures, isAboutEntries)
}

func (e *Explainer) keyFlag() string { return remedy.Path(cmp.Or(e.Approver, "KEY")) }

func (e *Explainer) explanationOf(ctx context.Context, problem *api.Problem) explanation {
	key := problem.Error()
	e.mu.Lock()
	last, isCurrent := e.last, e.lastFor == key && time.Now().Before(e.lastUntil)
	e.mu.Unlock()
	if isCurrent {
		return last
	}

	found, status := e.lookUp(ctx, problem.Failures)
	// After an allowance and a revocation, the same refusal returns. It must not be given the old advice to allow the build.
	if status != buildmatch.NeverListed && ctx.Err() == nil {
		e.mu.Lock()
		defer e.mu.Unlock()
		e.last = found
		e.lastFor = key
		e.lastUntil = time.Now().Add(reuseFor)
	}
	return found
}

func (e *Explainer) lookUp(ctx context.Context, failures []api.Failure) (explanation, buildmatch.Status) {
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	quote, history, err := e.readFacts(ctx)
	if err != nil {
		lines := []string{"the policy does not allow this workload", "Its approvers find the cause with 'claviger audit'."}
		return explanation{lines, withoutGuesses(failures)}, buildmatch.Unknown
	}

	standing := history.StandingOf(buildmatch.OfRecord(buildmatch.RecordOfQuote(quote)), failures)
	found := explanation{lines: []string{standing.Says}, failures: standing.Failures}
	switch standing.Status {
	case buildmatch.Revoked:
		found.lines = append(found.lines, "Run a build that the policy allows.")
	case buildmatch.OtherMachines:
		found.lines = append(found.lines, "Run it on a machine that meets the failed clauses, or ask the policy's approvers to accept this one.")
	case buildmatch.NeverListed:
		found.lines = append(found.lines, e.adviseAllowing(history, quote)...)
		if len(govern.InForce(history.Events).Allow) == 0 {
			found.failures = withoutGuesses(failures)
		}
	case buildmatch.Unknown:
		found.lines = append(found.lines, "Before they allow it, the policy's approvers must check that it is a new build.")
		if own, ok := e.printableConstraint(quote); ok {
			found.lines = append(found.lines, "Its measurements are "+tokensOf(own))
		}
		found.failures = withoutGuesses(failures)
	}
	return found, standing.Status
}

func (e *Explainer) readFacts(ctx context.Context) (*attest.Quote, buildmatch.History, error) {
	raw, err := e.TEE.Quote(ctx, [enclave.ReportDataSize]byte{})
	if err != nil {
		return nil, buildmatch.History{}, err
	}
	quote, err := attest.ParseEvidence(raw)
	if err != nil {
		return nil, buildmatch.History{}, err
	}
	p, err := e.Cluster.Policy(ctx, e.Constraint)
	if err != nil {
		return nil, buildmatch.History{}, err
	}
	events, err := govern.TraceOpen(&p)
	return quote, buildmatch.History{Policy: &p, Events: events}, err
}

// withoutGuesses drops the hints of the entries for other code, because they advise to allow the build.
func withoutGuesses(failures []api.Failure) []api.Failure {
	if closest := refusal.DespiteListedCode(failures); len(closest) > 0 {
		return closest
	}
	failures = slices.Clone(failures)
	for i := range failures {
		failures[i].Hint = ""
	}
	return failures
}

// adviseAllowing returns the command that allows a build which the policy has never listed.
func (e *Explainer) adviseAllowing(history buildmatch.History, quote *attest.Quote) []string {
	if quote.Debug() {
		return nil
	}
	own, ok := e.printableConstraint(quote)
	if !ok {
		return []string{"Its approvers can allow it with 'claviger guest publish', or with the constraint that 'claviger measure' computes for its image."}
	}
	command := fmt.Sprintf("  claviger policy allow %s %s --key %s", history.Policy.ID, tokensOf(own), e.keyFlag())
	return []string{"Its approvers can allow it:", command}
}

// printableConstraint returns the workload's own constraint, if approvers can safely copy it from a log. That holds for no real VM:
// its host chooses some of its registers, and nothing shows whether they cover its programs.
func (e *Explainer) printableConstraint(quote *attest.Quote) (_ policy.Constraint, ok bool) {
	isVM := quote.TEE() != attest.SGX && quote.TEE() != attest.Nitro
	if isVM && e.TEE.Kind() != enclave.Sim {
		return policy.Constraint{}, false
	}
	const kernelHashes = false // an SEV-SNP guest cannot tell whether its measurement covers the kernel
	own, err := policy.Recommended(quote, kernelHashes)
	return own, err == nil && !own.Insecure() && own.CheckNew() == nil
}

// tokensOf returns a constraint without its default security level.
func tokensOf(c policy.Constraint) string { return strings.Replace(c.String(), " SEC:STALE", "", 1) }
