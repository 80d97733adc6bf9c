//go:build linux

package launcher

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/cmd/internal/container"
)

func TestHealthSchedule(t *testing.T) {
	for _, c := range []struct {
		check   container.HealthCheck
		results string // + for each check that passes
		want    string
	}{
		{container.HealthCheck{}, "+--+----+", "30s true, 3m30s false, 4m30s true"},
		{container.HealthCheck{StartPeriod: 18 * time.Second, Retries: 2}, "------", "50s false"},
		{container.HealthCheck{StartPeriod: time.Hour, Retries: 1}, "-+-", "10s true, 40s false"},
	} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			results := strings.NewReader(c.results)
			probe := func(context.Context) error {
				result, err := results.ReadByte()
				if err != nil {
					cancel()
				}
				if result != '+' {
					return errors.New("failed")
				}
				return nil
			}
			began := time.Now()
			var changes []string
			must(t, trackHealth(ctx, &c.check, probe, func(failure error) error {
				changes = append(changes, fmt.Sprint(time.Since(began), failure == nil))
				return nil
			}))
			if got := strings.Join(changes, ", "); got != c.want {
				t.Errorf("with the results %s, the health changes at %s, want %s", c.results, got, c.want)
			}
		})
	}
}
