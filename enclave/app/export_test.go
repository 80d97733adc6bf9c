package app

import "context"

// OfferBuildKeys repeats the step of the app's start that lists the build's own keys, and offers them to the policy.
func OfferBuildKeys(ctx context.Context, a *App) error { return a.keys.buildKeys.offerAll(ctx) }
