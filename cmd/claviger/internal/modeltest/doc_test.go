//go:build linux

// Package modeltest is a randomised test of the key lifecycle. It generates sequences of events, such as writes, rotations, backups and
// recoveries, and plays them against the real key node, commands and workload libraries, in fake time. It checks four properties:
//
//  1. A workload gets the key of its data or a refusal, and never a wrong key.
//  2. Data that was written stays readable, at the latest after a repair, unless the approvers have signed for its loss.
//  3. A build that was revoked before a rotation cannot read data that was written under the new version.
//  4. Under a policy, new data depends only on the root of its key version. A second restore from a snapshot abandons the root that the
//     first one created, so it must lose no data unless the approvers have signed a rotation to that root (roots_test.go).
//
// # Parts
//
//   - A step is one event or command (steps_test.go). A sequence has 40 steps, including operators' mistakes and unsafe overrides.
//   - A workload is a program that writes and reads entries (workloads_test.go). It encrypts with whatever key it gets.
//   - The operators (operators_test.go) know only their journals, their files and the output of commands. They run the commands that
//     errors and 'claviger repair' suggest, so those must be right. They try key versions on the data only if no command is suggested.
//   - An attacker is a revoked build, which tries every key that it could obtain or plant (attacker_test.go).
//   - The oracle knows everything that has happened, and checks the properties (oracle_test.go). It excuses a failure only if that is a
//     limit that the manual states (limits_test.go), and then ends the sequence.
//
// A loss is a recovery from an outdated copy of the node's disk, and a move changes the key version that is recorded for some data.
// internal/workload/workloadkeys/DESIGN.md defines these and the other terms: counter, root, hold, key record and handover.
//
// # Running
//
// A failing sequence is shrunk, and printed with the flag that replays it:
//
//	CLAVIGER_TEST_ALL=1 go test ./cmd/claviger/internal/modeltest -run TestModel -args -model.replay 'write run; rotate; retire'
//
// -model.seed and -model.seeds select a range of sequences. With -v, the test prints how often each limit, step and remedy occurred.
// TestModelOnAWS plays random sequences with the node and all workloads on a simulated AWS.
//
// # What the model leaves out
//
// The cluster has one node and one approver, and never abandons a root that a signed statement has chosen. Stores are in files, and no
// process is killed in the middle of a step. Functions are written in Go. Builds of earlier releases are imitated by their requests and
// files. Disks have no integrity protection, which needs the kernel.
package modeltest
