package admission

import (
	"strings"
	"testing"
)

// The commands in a log leave Milan out, and the log says so.
func TestHintNamesMilan(t *testing.T) {
	t.Parallel()
	build := "SNP:" + strings.Repeat("ab", 48) + " KERNEL_HASHES"
	if hint := Weakness(build); !strings.Contains(hint, "On Milan, add AMDCPU:milan") {
		t.Errorf("without a processor: %q", hint)
	}
	if hint := Weakness(build + " AMDCPU:genoa"); hint != "" {
		t.Errorf("with a processor: %q", hint)
	}
}
