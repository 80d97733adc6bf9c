package fn

import (
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/internal/config"
)

// A project whose last caller was removed must not become open to everybody.
func TestEmptyRestrictions(t *testing.T) {
	t.Parallel()
	for _, line := range []string{"callers:", "callers: []", "callers: [{name: a, functions: []}]", "callers: [{name: a, until: ''}]"} {
		if _, err := config.Parse[fnProject]([]byte("project: a\n" + line)); err == nil || !strings.Contains(err.Error(), "is empty") {
			t.Errorf("%q: %v", line, err)
		}
	}
}
