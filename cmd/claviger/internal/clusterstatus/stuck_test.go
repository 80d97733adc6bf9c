package clusterstatus

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/kds/api"
)

// A node whose replication lag never falls is stuck. The lag of a healthy node under load rises and falls.
func TestNodeWhoseLagNeverFallsIsStuck(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		lag        func(look uint64) *uint64 // the lag of node c at each poll; it starts at 3
		stuck, may bool
	}{
		"it catches up":            {func(uint64) *uint64 { return new(uint64(0)) }, false, true},
		"load":                     {func(look uint64) *uint64 { return new(3 + look%7) }, false, true},
		"a quiet cluster":          {func(uint64) *uint64 { return new(uint64(3)) }, true, false},
		"the others write":         {func(look uint64) *uint64 { return new(3 + look) }, true, false},
		"the leader leads no more": {func(uint64) *uint64 { return nil }, false, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			v, looks := healthyView(3), uint64(0)
			v.markStuck(t.Context(), func() []api.Member {
				looks++
				now := healthyView(3).Members
				now[0].Lag, now[1].Lag, now[2].Lag = new(uint64(0)), new(uint64(0)), c.lag(looks)
				return now
			})
			got, err := MayStop(v, "b", 1)
			if err != nil || got.May != c.may || v.Health[2].Stuck != c.stuck || v.Health[1].Stuck {
				t.Errorf("%s: MayStop = %+v, %v with the health %+v; want May %t, c stuck %t, and b not stuck", name, got, err, v.Health, c.may, c.stuck)
			}
			for i := range v.Health {
				v.Health[i].Collateral = new(time.Now().Add(1000 * time.Hour))
			}
			var text strings.Builder
			v.Write(&text)
			if out := text.String(); strings.Contains(out, "NO VOTE FROM c") != c.stuck || strings.Contains(out, "NOT REPLICATING") != c.stuck {
				t.Errorf("%s: want warnings about node c: %t, got:\n%s", name, c.stuck, out)
			}
		})
	}
}

// If the disks of most nodes have failed, the cluster has no leader. The status must still name those nodes.
func TestAFailedDiskIsNamedWithoutALeader(t *testing.T) {
	t.Parallel()
	v := healthyView(3)
	v.Members[0].Leader, v.Majority = false, new(true)
	for i := range v.Health {
		v.Health[i].Collateral = new(time.Now().Add(1000 * time.Hour))
	}
	v.Health[1].Node.Disk, v.Health[2].Node.Disk = api.DiskFailed, api.DiskFailed
	v.summarizeHealth()
	if v.Survives != 0 {
		t.Errorf("Survives = %d, want 0", v.Survives)
	}
	var text strings.Builder
	v.Write(&text)
	if strings.Count(text.String(), "its disk is full or broken") != 2 {
		t.Errorf("want two failed disks in the status, got:\n%s", text.String())
	}
}
