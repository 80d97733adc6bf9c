// Package hosts tests function hosts and app instances as processes, usually several on one PostgreSQL database. It covers killed hosts,
// database failover, updates, backups, migration, key rotation, and the alerts that operators get when a part of such a site fails. The
// benchmarks of function hosts are here too.
//
// The flags -hosts and -hosts.time make the tests that kill hosts larger and longer:
//
//	CLAVIGER_TEST_ALL=1 go test -v ./integration/hosts -run TestHostsAreKilled -args -hosts=16 -hosts.time=1m
package hosts
