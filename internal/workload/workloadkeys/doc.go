// Package workloadkeys selects and fetches the versions of a workload's keys, and records in the cluster which versions are
// still needed. Apps, function hosts, disks and programs in guests all use it.
//
// A key version (api.Version) has two parts. Its generation selects one of the cluster's root secrets, and its counter
// grows with each rotation. The approvers of a policy rotate its keys. Later they disable old versions, and may retire them.
//
// A holder, such as a store or a disk, informs the cluster of the version that its data still needs. The cluster's entry for
// it is called a hold, and the approvers see it in the inventory. The holder gets the held version until it has
// re-encrypted its data with a later one, and moves the hold to that version.
//
// The cluster and the data can be rolled back separately. So a workload stores a Record beside its data, and Choose compares
// that with the hold. DESIGN.md has the rules and their reasons.
//
// An inline constraint is a constraint that names no policy. Its keys are never rotated, so their counter is always 1. A
// handover transfers such keys to a policy, so that later builds get the same bytes; see Name.HandOver.
package workloadkeys
