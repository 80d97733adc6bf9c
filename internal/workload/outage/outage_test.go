package outage

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/internal/readiness"
	"github.com/claviger/claviger/internal/register"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

// Watch ignores a single failed check. From the second failure in a row it reports each one, and then reports once that the outage is
// over. A cluster that is too old counts as a failure.
func TestWatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		refused, noQuorum := errors.New("refused"), api.NewProblem(api.CodeNoQuorum, "too few")
		answers := []error{nil, noQuorum, nil, refused, refused, noQuorum, nil, client.ErrOutdated, client.ErrOutdated}
		ctx, end := context.WithCancel(t.Context())
		defer end()
		var reports []string
		Watch(ctx, func(context.Context) *readiness.Lack {
			if len(answers) == 0 {
				end()
				return nil
			}
			err := answers[0]
			answers = answers[1:]
			return OfCluster(err)
		}, func(l *readiness.Lack) {
			if l == nil {
				l = &readiness.Lack{Part: "nothing"}
			}
			reports = append(reports, l.Part)
		})
		if want := []string{"cluster", "quorum", "nothing", "cluster"}; !slices.Equal(reports, want) {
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
			return OfCluster(ctx.Err())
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

func TestRepairIsNoOutage(t *testing.T) {
	if failure := OfCluster(fmt.Errorf("%w: register ready", register.ErrUnconfirmed)); failure != nil {
		t.Errorf("an unconfirmed register gives %v, want none, because a quorum has answered", failure)
	}
	synctest.Test(t, func(t *testing.T) {
		ctx, end := context.WithCancel(t.Context())
		defer end()
		began := time.Now()
		closed := fmt.Errorf("%w; last: %w", context.DeadlineExceeded, api.NewProblem(api.CodeClosed, ""))
		Watch(ctx, func(context.Context) *readiness.Lack { return OfCluster(closed) }, func(failure *readiness.Lack) {
			if failure.Part != readiness.PartRepair || time.Since(began) != Every {
				t.Errorf("a closed policy is reported as %q after %v, want repair at the first check", failure.Part, time.Since(began))
			}
			end()
		})
	})
}
