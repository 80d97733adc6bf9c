package admission

import (
	"strings"
	"testing"
)

// The suggested constraints exclude Milan processors, and the hint says how to allow them.
func TestHintNamesMilan(t *testing.T) {
	t.Parallel()
	build := "SNP:" + strings.Repeat("ab", 48) + " KERNEL_HASHES"
	if hint := Weakness(build); !strings.Contains(hint, "On Milan, add AMDCPU:milan") {
		t.Errorf("without a processor: %q; want advice about Milan", hint)
	}
	if hint := Weakness(build + " AMDCPU:genoa"); hint != "" {
		t.Errorf("with a processor: %q; want no hint", hint)
	}
}
