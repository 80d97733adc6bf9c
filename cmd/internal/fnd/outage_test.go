package fnd

import (
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/functions"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/workload"
	"github.com/claviger/claviger/kds/api"
)

// A running host reports a cluster outage in its readiness, and recovers afterwards. A single failed check, as during an election,
// does not count.
func TestOutageOfTheCluster(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := newFrontend([]string{"kds.example:7443"}, nil, slog.New(slog.DiscardHandler))
		var cluster fakeCluster
		s := cluster.newService(t)
		s.session.StartPolling()
		f.service.Store(s)
		for _, c := range []struct {
			err  error
			wait time.Duration
			want string
		}{
			{nil, workload.PollInterval * 3 / 2, ""},
			{errors.New("refused"), workload.PollInterval, ""},
			{errors.New("refused"), 3 * workload.PollInterval, "not ready: cluster: the cluster does not answer at kds.example:7443"},
			{api.NewProblem(api.CodeNoQuorum, "too few"), workload.PollInterval, "not ready: quorum: too few nodes"},
			{api.NewProblem(api.CodePolicyDenied, "revoked"), workload.PollInterval, "not ready: admission: the cluster at kds.example:7443 refuses"},
			{nil, workload.PollInterval, ""},
		} {
			cluster.err.Store(&c.err)
			time.Sleep(c.wait)
			synctest.Wait()
			err := f.checkReady(t.Context())
			if (err == nil) != (c.want == "") || (err != nil && !strings.HasPrefix(err.Error(), c.want)) {
				t.Errorf("%v: %v, want %q", c.err, err, c.want)
			}
		}
	})
}

// A readiness failure names the unavailable component, except when the host is shutting down.
func TestReadinessFailureNamesTheComponent(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		err  error
		want string
	}{
		{fmt.Errorf("beat: %w", persist.ErrRegister), "not ready: cluster: calls are refused as busy until the cluster answers"},
		{fmt.Errorf("beat: %w", persist.ErrNoRoom), "not ready: database: calls that write data are refused until the database has free space"},
		{fmt.Errorf("beat: %w", persist.ErrRolledBack), "not ready: operators: the database was rolled back to an older state"},
		{errors.New("refused"), "not ready: database: calls are refused as busy until the database answers"},
		{functions.ErrLeaving, "functions: this host is shutting down"},
	} {
		if got := toReadinessFailure(c.err); got == nil || !strings.HasPrefix(got.Error(), c.want) {
			t.Errorf("%v: %v, want %q", c.err, got, c.want)
		}
	}
	if err := toReadinessFailure(nil); err != nil {
		t.Error(err)
	}
}
