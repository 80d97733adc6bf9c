// Package lifecycle runs a cluster together with every kind of workload, and tests what happens to them in operation. Its two groups of
// tests share these workloads.
//
// # Key lifecycle
//
// The tests in keylifecycle_*_test.go check that workloads keep their data through routine operations and disasters. They compare the
// outcomes with the tables in keylifecycle.md.
//
//   - A workload is a program that gets keys from the cluster, such as an app, a function host or an encrypted disk. Each kind has a driver
//     (workloadDriver), and is a column of the tables.
//   - An entry is a short numbered text that a workload stores under its keys. The test remembers the entries that it must have.
//   - A tenant is a group of workloads that share one policy, or have none.
//   - An event is an operation such as a key rotation, a recovery or a firmware update. Each is a row of the tables.
//   - A manual action is a command that a person has to run. The tables list the roles that had to act.
//   - Ballast is bulk data that makes the re-encryption of a store slow enough to interrupt.
//
// # Cloud faults
//
// The tests in cloudfaults_*_test.go inject the faults that are usual in a cloud. They are stricter than integration/chaos: no request may
// fail.
//
//   - A fault is one disturbance of limited length, such as a paused machine, a stalled disk or a wrong clock.
//   - A round is one fault or two overlapping ones. The cluster must be healthy again before the next round.
//   - A caller is a client that sends requests all the time, and checks each response.
//
// The log of TestCloudFaults names each round, and -weather.skip goes straight to one. With -artifacts, go test keeps the logs of all
// processes.
//
//	CLAVIGER_TEST_ALL=1 go test ./integration/lifecycle -run 'TestCloudFaults$' -v -timeout 30m -args -weather.time=10m -weather.seed=1
package lifecycle
