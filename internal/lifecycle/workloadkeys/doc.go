// Package workloadkeys gets the versions of a key from the cluster, and records which versions are still needed. Apps, function hosts, disks and
// programs all use it.
//
// The approvers of a policy rotate its keys, which adds a version. Later they disable old versions, and may retire them. A holder,
// such as a store or a disk, tells the cluster which version its data still needs. This record is a hold, and the cluster refuses
// to retire a held version. The holder gets the held version until it has encrypted its data with a later one.
//
// The cluster and the data can be rolled back separately. So a workload stores a Record beside its data, and Choose compares that
// with the hold. DESIGN.md has the rules and their reasons.
//
// Keys of an inline constraint (a constraint that names no policy) have version 1 only.
package workloadkeys
