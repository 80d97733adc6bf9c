package app

import (
	"slices"
	"strings"
	"testing"
)

// The help text is the package documentation without comment markers, and misspelt settings are reported.
func TestHelp(t *testing.T) {
	t.Parallel()
	text := helpText()
	if !strings.HasPrefix(text, "The owner of the machine sets") || strings.Contains(text, "\n//") || !strings.Contains(text, "\n\tCLAVIGER_LISTEN     address") {
		t.Errorf("want the documented settings without comment markers, got this help text:\n%s", text)
	}
	got := unknownSettings([]string{"CLAVIGER_LISTN=:80", "CLAVIGER_LISTEN=:80", "CLAVIGER_SIM_COLLATERAL_AGE=1h", "HOME=/", "CLAVIGER_"})
	if !slices.Equal(got, []string{"CLAVIGER_LISTN", "CLAVIGER_"}) {
		t.Errorf("unknown settings = %q, want CLAVIGER_LISTN and CLAVIGER_", got)
	}
}
