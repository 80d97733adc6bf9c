package postgres

import (
	"errors"
	"strings"
	"testing"
	"time"
)

// Config accepts values at its documented limits, and rejects those beyond.
func TestConfigLimits(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		cfg  Config
		good bool
	}{
		"nothing":            {Config{}, true},
		"the longest schema": {Config{Schema: strings.Repeat("s", maxSchema)}, true},
		"a longer one":       {Config{Schema: strings.Repeat("s", maxSchema+1)}, false},
		"the server's own":   {Config{Schema: "pg_claviger"}, false},
		"a zero byte":        {Config{Schema: "a\x00b"}, false},
		"no time":            {Config{Timeout: -1}, false},
		"kept long enough":   {Config{Timeout: time.Second, Keep: minKeep + 2*time.Second}, true},
		"kept too briefly":   {Config{Timeout: time.Second, Keep: minKeep + 2*time.Second - 1}, false},
	} {
		if _, err := c.cfg.withDefaults(); (c.good && err != nil) || (!c.good && !errors.Is(err, ErrConfig)) {
			t.Errorf("%s: withDefaults = %v, want success: %t, or else ErrConfig", name, err, c.good)
		}
	}
}
