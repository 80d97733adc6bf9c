// Package hosts tests function hosts and app instances as processes, usually several on one PostgreSQL database. It covers killed hosts,
// database failover, updates, backups, migration, key rotation, and the alerts that operators get when a part of such a site fails. The
// benchmarks of function hosts are here too.
//
// A site is a key cluster, a database and the hosts that use them, behind a load balancer. There are two fixtures:
//
//   - daemonSite (site_test.go) runs the real daemons from configuration files, as an operator would.
//   - functionSite (functions_test.go) runs the key node in the test's process. Its hosts are child processes of the test binary, which get
//     a hostConfig in an environment variable (see TestMain).
//
// Most tests deploy callsLedger, a project that counts how often each numbered call has run. A callRecorder makes such calls during a
// fault, and then compares the counts with the outcomes that the callers saw. A mismatch is reported as a VIOLATION.
//
// The flags -hosts and -hosts.time make the tests that kill hosts larger and longer:
//
//	CLAVIGER_TEST_ALL=1 go test -v ./integration/hosts -run TestHostsAreKilled -args -hosts=16 -hosts.time=1m
package hosts
