package cli

import (
	"testing"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/policy"
)

// A refusal states each cause and remedy once, before any measurement.
func TestRefusalLeadsWithCauseAndRemedy(t *testing.T) {
	t.Parallel()
	denied := &policy.Denied{Failures: []policy.Failure{
		{Alternative: "allow 1: C:aa", Clause: "C", Want: "aa", Got: "cc", Hint: "the build differs; add it"},
		{Alternative: "allow 2: C:bb", Clause: "C", Want: "bb", Got: "cc", Hint: "the build differs; add it"},
	}}
	problem := api.NewProblem(api.CodePolicyDenied, "")
	problem.Failures = Clauses(denied)
	const rest = "\nthe build differs\nadd it\nallow 1: C: want aa, got cc\nallow 2: C: want bb, got cc"
	for title, err := range map[string]error{"policy: denied": denied, "policy denied": problem} {
		if f := Describe(err); f.formatText() != title+rest {
			t.Errorf("got %q, want %q", f.formatText(), title+rest)
		}
	}
}
