package holder

import (
	"errors"
	"log/slog"
	"strings"
	"testing"

	"github.com/claviger/claviger/kds/api"
)

func TestRefusalOfAWeakConstraintHasTheLinesForClusterYAML(t *testing.T) {
	hash := strings.Repeat("ab", 48)
	weak := "TD:" + hash + " RTMR1:" + hash + " RTMR2:" + hash + " SEC:STALE"
	refusal := &api.Problem{Code: api.CodePolicyDenied, Failures: []api.Failure{{Clause: api.ClauseWeakConstraint}}}
	entry := "{constraint: '" + weak + "', policy: TEAM/POLICY}"

	err := ExplainWeakConstraint(refusal, "--policy", "POLICY:"+hash[:64], "", weak, weak)
	if want := "\nexceptions:\n  constraints:\n    - " + entry; !strings.HasSuffix(err.Error(), want) {
		t.Errorf("the error is %q, want it to end with %q", err, want)
	}
	if !IsWeakConstraint(err) {
		t.Error("the explained error is no longer recognised")
	}
	var log strings.Builder
	slog.New(slog.NewTextHandler(&log, nil)).Warn(WaitingFor(err), "reason", err)
	if want := "exceptions: {constraints: [" + entry + "]}"; !strings.Contains(log.String(), want) {
		t.Errorf("the log is %s, want it to have %s", &log, want)
	}

	for _, other := range []error{nil, errors.New("no route"), &api.Problem{Code: api.CodePolicyDenied}} {
		if got := ExplainWeakConstraint(other, "--policy", weak); got != other {
			t.Errorf("%v became %v", other, got)
		}
	}
}
