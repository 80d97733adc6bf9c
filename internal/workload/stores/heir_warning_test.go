package stores

import (
	"log/slog"
	"strings"
	"testing"
)

func TestWarningSuggestsNoWeakEntry(t *testing.T) {
	t.Parallel()
	hash := strings.Repeat("ab", 48)
	for build, suggested := range map[string]bool{"C:" + hash[:64]: true, "TD:" + hash + " RTMR1:" + hash + " RTMR2:" + hash: false} {
		var log strings.Builder
		WarnWithoutPolicy(slog.New(slog.NewTextHandler(&log, nil)), build, "heir", "orders", "restart")
		if got := strings.Contains(log.String(), "--allow"); got != suggested {
			t.Errorf("%.8s: suggested as an entry = %t, want %t: %s", build, got, suggested, &log)
		}
	}
}
