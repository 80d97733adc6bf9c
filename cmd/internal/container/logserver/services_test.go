package logserver

import (
	"testing"

	"github.com/claviger/claviger/cmd/internal/container"
)

func TestStateCombinesTheUnitAndTheConditions(t *testing.T) {
	for _, c := range []struct {
		unit unitProperties
		met  container.Condition
		want string
	}{
		{unitProperties{"ActiveState": "inactive", "Job": "12"}, "", "waiting"},
		{unitProperties{"ActiveState": "activating", "SubState": "start", "Job": "12"}, "", "starting"},
		{unitProperties{"ActiveState": "active"}, container.Started, "waiting"}, // after a restart
		{unitProperties{"ActiveState": "active"}, container.Running, "running"},
		{unitProperties{"ActiveState": "activating", "SubState": "auto-restart-queued"}, container.Completed, "restarting"},
		{unitProperties{"ActiveState": "failed"}, container.Running, "failed"}, // the launcher was killed
		{unitProperties{"ActiveState": "inactive"}, container.Completed, "completed"},
		{unitProperties{"ActiveState": "inactive"}, container.Started, "stopped"},
	} {
		got := c.unit.state(func(condition container.Condition) bool { return condition == c.met })
		if got != c.want {
			t.Errorf("%v with %q: state = %s, want %s", c.unit, c.met, got, c.want)
		}
	}
}
