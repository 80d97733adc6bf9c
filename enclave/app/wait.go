package app

import (
	"context"
	"errors"
	"time"

	"github.com/claviger/claviger/internal/await"
	"github.com/claviger/claviger/internal/pause"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
)

// awaitEnabled returns the result of get. If get needs a disabled key version while the app is starting, an error would end the app.
// So awaitEnabled then waits for the approvers to enable the version, and retries.
func awaitEnabled[T any](ctx context.Context, a *App, get func() (T, error)) (T, error) {
	for {
		before := a.policyKeys.Live()
		got, err := get()
		if !errors.Is(err, workloadkeys.ErrDisabled) || a.started.Load() {
			return got, err
		}
		a.Log.Warn("waiting for the approvers of the policy", "reason", err)

		// Retry when the versions change, when the app has started, or after await.LogInterval.
		retryAt := time.Now().Add(await.LogInterval)
		for a.policyKeys.Live() == before && time.Now().Before(retryAt) && !a.started.Load() {
			if pause.For(ctx, time.Second) != nil {
				return got, err
			}
			_, _ = a.policyKeys.Refresh(ctx) // poll only the versions, because requests for keys would use up the machine's quota
		}
	}
}
