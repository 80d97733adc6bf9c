package policy

import (
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/claviger/internal/admin"
)

func TestTrialTextNamesNodesThatDidNotAnswer(t *testing.T) {
	t.Parallel()
	var text strings.Builder
	writeTrial(&text, &admin.Trial{Policy: "acme/orders", Missing: []string{"b"}})
	if !strings.Contains(text.String(), "from b:") || strings.Contains(text.String(), "No workload") {
		t.Errorf("want node b named, and no claim that the policy is unused:\n%s", &text)
	}
}
