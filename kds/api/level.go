package api

import "fmt"

// ServingLevel is the feature level of release 0.14.0. A node replays the logs and reads the snapshots of all levels, but it
// serves clients only from this level on. So code outside the state machine needs no check for a feature up to this level.
const ServingLevel = 20

// UpgradeStep is what operators must do if a cluster or one of its machines is older than [ServingLevel].
const UpgradeStep = "first upgrade all nodes and function hosts to 0.14.0, and wait for feature level 20"

// CheckLevel refuses a cluster's feature level below [ServingLevel]. Call it before a step that such a cluster would
// carry out differently, or would refuse too late.
func CheckLevel(level uint64) error {
	if level < ServingLevel {
		return fmt.Errorf("the cluster is at feature level %d: %s", level, UpgradeStep)
	}
	return nil
}
