package app

import "context"

// OfferBuildKeys repeats the step of the app's start that lists the build's own keys, and offers them to the policy.
func OfferBuildKeys(ctx context.Context, a *App) error { return a.keys.buildKeys.offerAll(ctx) }

// RecordKeysOnlyLocally makes the app act as if the cluster's list of its keys were full. It returns the path of the local list.
func RecordKeysOnlyLocally(a *App) string {
	a.keys.buildKeys.clusterFull.Store(true)
	return a.keys.buildKeys.file.path()
}

// FindDataOwnerOnHardware repeats the step of the start of an app without Config.Policy, as if its cluster were not simulated.
func FindDataOwnerOnHardware(ctx context.Context, a *App) error {
	place := *a.place
	place.Root.Simulated = false
	onHardware := &App{Log: a.Log, Cluster: a.Cluster, cfg: a.cfg, place: &place, buildConstraint: a.buildConstraint}
	_, err := onHardware.findDataOwner(ctx)
	return err
}
