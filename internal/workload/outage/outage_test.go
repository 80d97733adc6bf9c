package outage

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/internal/readiness"
	"github.com/claviger/claviger/internal/workload"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

// Watch ignores a single failed check. From the second failure in a row it reports each one, and then reports once that the outage is
// over. The Session has already waited for the cluster.
func TestWatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		parts := []string{"", "disk", "", "database", "database", "disk", "", "admission"}
		ctx, end := context.WithCancel(t.Context())
		defer end()
		var reports []string
		Watch(ctx, func(context.Context) *readiness.Lack {
			if len(parts) == 0 {
				end()
				return nil
			}
			part := parts[0]
			parts = parts[1:]
			if part == "" {
				return nil
			}
			return &readiness.Lack{Part: part}
		}, func(l *readiness.Lack) {
			if l == nil {
				l = &readiness.Lack{Part: "nothing"}
			}
			reports = append(reports, l.Part)
		})
		if want := []string{"database", "disk", "nothing", "admission"}; !slices.Equal(reports, want) {
			t.Errorf("got %v, want %v", reports, want)
		}
	})
}

// Checks that hang count as failures. The report comes after 21 s: 5 s until the first check, and two timeouts of 8 s.
func TestTimeoutIsAnOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, end := context.WithCancel(t.Context())
		defer end()
		began := time.Now()
		Watch(ctx, func(ctx context.Context) *readiness.Lack {
			<-ctx.Done()
			return &readiness.Lack{Part: readiness.PartDatabase, Err: ctx.Err()}
		}, func(*readiness.Lack) { end() })
		if took := time.Since(began); took != 21*time.Second {
			t.Errorf("reported after %v; want 21s", took)
		}
	})
}

func TestDisk(t *testing.T) {
	dir := t.TempDir()
	if lack := Disk(dir); lack != nil {
		t.Errorf("Disk of a writable directory = %v, want no failure", lack)
	}
	if left, err := os.ReadDir(dir); err != nil || len(left) > 0 {
		t.Errorf("the probe has left %v, %v", left, err)
	}
	if lack := Disk(filepath.Join(dir, "gone")); lack == nil || lack.Part != readiness.PartDisk {
		t.Errorf("a directory that is gone: %v", lack)
	}
}

func TestStandingNamesTheMissingPart(t *testing.T) {
	now := time.Now()
	long := now.Add(-clusterOutage)
	refused := errors.New("connection refused")
	verdict := api.NewProblem(api.CodePolicyDenied, "")
	for name, c := range map[string]struct {
		standing workload.Standing
		want     string
	}{
		"allowed":              {workload.Standing{}, ""},
		"an election":          {workload.Standing{Err: refused, FailingSince: now.Add(time.Hour)}, ""},
		"silent":               {workload.Standing{Err: refused, FailingSince: long}, "cluster"},
		"too old":              {workload.Standing{Err: client.ErrOutdated, FailingSince: long}, "cluster"},
		"no quorum":            {workload.Standing{Err: api.NewProblem(api.CodeNoQuorum, ""), FailingSince: long}, "quorum"},
		"closed":               {workload.Standing{Err: api.NewProblem(api.CodeClosed, ""), FailingSince: now}, "repair"},
		"unconfirmed":          {workload.Standing{Err: api.NewProblem(api.CodeUnconfirmed, ""), FailingSince: long}, ""},
		"revoked":              {workload.Standing{Err: verdict, Verdict: verdict}, "admission"},
		"revoked, then silent": {workload.Standing{Err: refused, Verdict: verdict, FailingSince: long}, "admission"},
	} {
		got := ""
		if failure := OfStanding(&c.standing); failure != nil {
			got = failure.Part
		}
		if got != c.want {
			t.Errorf("%s: the missing part is %q, want %q", name, got, c.want)
		}
	}
}
