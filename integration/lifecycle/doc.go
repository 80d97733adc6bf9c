// Package lifecycle runs a cluster together with every kind of workload, and tests what happens to them in operation. Its two groups of
// tests share these workloads.
//
// The key lifecycle tests (TestKeyLifecycle…) play events such as rotation, recovery and firmware updates, and check that the workloads
// keep their data. keylifecycle.md has the expected outcomes.
//
// The fault injection test (TestCloudFaults) causes the faults that are usual in a cloud, such as paused machines and slow disks. It is
// stricter than integration/chaos: no request may fail. Its log names each round, and -weather.skip goes straight to one. With
// -artifacts, go test keeps the logs of all processes.
//
//	CLAVIGER_TEST_ALL=1 go test ./integration/lifecycle -run 'TestCloudFaults$' -v -timeout 30m -args -weather.time=10m -weather.seed=1
package lifecycle
