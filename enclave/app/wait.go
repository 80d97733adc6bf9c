package app

import (
	"context"
	"errors"
	"time"

	"github.com/claviger/claviger/internal/await"
	"github.com/claviger/claviger/internal/workload/holder"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
)

// awaitEnabled returns the result of get. While the app is starting, an error would end it. So awaitEnabled then waits for approvers
// or operators to lift a refusal, such as that of a disabled key version.
func awaitEnabled[T any](ctx context.Context, a *App, get func() (T, error)) (T, error) {
	if a.started.Load() {
		return get()
	}
	report := await.Occasionally(func(err error) {
		text := "waiting for the approvers of the policy"
		if holder.NeedsException(err) {
			text = holder.WaitingFor(err)
		}
		a.Log.Warn(text, "reason", err)
	})
	mustWait := func(err error) bool {
		if !holder.IsCurable(err) || a.started.Load() {
			return false
		}
		report(err)
		return true
	}

	var got T
	var triedFor workloadkeys.Span
	var triedAt time.Time
	var refused error
	err := holder.AwaitApproval(ctx, mustWait, func(ctx context.Context) error {
		// Requests for a disabled key would use up the machine's quota, so ask only for the versions until they change.
		if errors.Is(refused, workloadkeys.ErrDisabled) && time.Since(triedAt) < await.LogInterval && !a.started.Load() {
			if _, err := a.session.Since(ctx, time.Now()); err != nil || a.policyKeys.Live() == triedFor {
				return refused
			}
		}
		triedFor = a.policyKeys.Live()
		triedAt = time.Now()
		got, refused = get()
		return refused
	})
	return got, err
}
