package key

import (
	"errors"
	"testing"

	"github.com/claviger/claviger/internal/workload/workloadkeys"
	"github.com/claviger/claviger/kds/api"
)

func TestOnlyARotationChangesThePublicKeyOfAnUnusedName(t *testing.T) {
	recovered := api.VersionsReply{Live: api.LiveVersions{Generation: 3, Counter: 1}, First: 1, Holds: true}
	restored := recovered
	restored.Loss = api.Loss{From: 1, To: 1, First: 1}
	for _, c := range []struct {
		name            string
		now             api.VersionsReply
		governed, ofApp bool
		want            string
	}{
		{"a program of a policy", recovered, true, false, "1"},
		{"a program of a policy, after a loss", restored, true, false, "1"},
		{"a cluster without holds", api.VersionsReply{Live: recovered.Live}, true, false, "3.1"},
		{"an app", recovered, true, true, "1"},
		{"a program without a policy", recovered, false, false, "3.1"},
	} {
		v, _, err := versionOfUnusedName("inbox", &c.now, c.governed, c.ofApp)
		if got := workloadkeys.VersionText(v); err != nil || got != c.want {
			t.Errorf("%s: version %s, %v; want %s", c.name, got, err, c.want)
		}
	}
	restored.Live.Counter = 2
	if _, _, err := versionOfUnusedName("inbox", &restored, true, false); !errors.Is(err, workloadkeys.ErrAmbiguous) {
		t.Errorf("an unused name after a loss and a rotation: got %v, want ErrAmbiguous", err)
	}
}

func TestCounterAloneSelectsTheVersionThatProgramsUse(t *testing.T) {
	pinned := api.Version{Generation: 2, Counter: 1}
	if v := versionOfCounter(1, pinned); v != pinned {
		t.Errorf("the pinned counter selects version %s, want 2.1", workloadkeys.VersionText(v))
	}
	if v := versionOfCounter(2, pinned); workloadkeys.VersionText(v) != "2" {
		t.Errorf("another counter selects version %s, want 2", workloadkeys.VersionText(v))
	}
}
