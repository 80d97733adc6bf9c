package holder

import (
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/policy"
)

// IsWeakConstraint reports whether the cluster has refused a weak constraint, for which its operators have named no policy.
func IsWeakConstraint(err error) bool { return failsClause(err, api.ClauseWeakConstraint) }

// NeedsException reports whether an exception of the cluster's operators would end a refusal.
func NeedsException(err error) bool {
	return IsWeakConstraint(err) || failsClause(err, api.ClauseFirmware)
}

func failsClause(err error, clause string) bool {
	problem, ok := errors.AsType[*api.Problem](err)
	return ok && slices.ContainsFunc(problem.Failures, func(f api.Failure) bool { return f.Clause == clause })
}

// ExplainWeakConstraint adds both remedies to the refusal of a weak constraint, and returns any other error unchanged. The
// refused request has used one of the constraints. The setting says where the workload's policy belongs.
func ExplainWeakConstraint(err error, setting string, constraints ...string) error {
	if _, isExplained := errors.AsType[*weakError](err); isExplained || !IsWeakConstraint(err) {
		return err
	}
	explained := &weakError{setting: setting, err: err}
	for _, text := range constraints {
		c, parseErr := policy.ParseConstraint(text)
		if parseErr != nil || len(c.Weaknesses()) == 0 {
			continue
		}
		// Single quotes survive the quoting of a log.
		if entry := fmt.Sprintf("{constraint: '%s', policy: TEAM/POLICY}", c); !slices.Contains(explained.entries, entry) {
			explained.entries = append(explained.entries, entry)
		}
	}
	if len(explained.entries) == 0 {
		return err
	}
	return explained
}

// weakError is the refusal of a weak constraint, with its remedies.
type weakError struct {
	setting string
	entries []string // of exceptions.constraints in cluster.yaml
	err     error
}

func (e *weakError) Unwrap() error { return e.err }

func (e *weakError) Error() string {
	return e.advice("\n") + "\n\nexceptions:\n  constraints:\n    - " + strings.Join(e.entries, "\n    - ")
}

// LogValue implements slog.LogValuer. A log would escape line breaks, so the YAML is one line.
func (e *weakError) LogValue() slog.Value {
	return slog.StringValue(e.advice(" ") + " exceptions: {constraints: [" + strings.Join(e.entries, ", ") + "]}")
}

func (e *weakError) advice(separator string) string {
	return strings.Join([]string{
		"the cluster refuses keys without a policy here, because strangers' machines satisfy their constraint too.",
		"For a new workload, create a policy as in docs/how-to/policies.md, and set " + e.setting + " to its id.",
		"For one that has data without a policy, create a policy that allows this build, and follow docs/how-to/handover.md.",
		"The cluster's operators then merge this into cluster.yaml's exceptions, with that policy's name, and run 'claviger cluster apply':",
	}, separator)
}
