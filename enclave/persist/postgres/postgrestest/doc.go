// Package postgrestest is not part of the supported API, and can change in any release.
//
// It gives tests a PostgreSQL server.
//
// [Schema] is for tests that need a database: it uses the server that the environment variable CLAVIGER_POSTGRES names, and
// otherwise one that it starts from the programs on this machine. [Start] is for tests that stop, restart or limit a server,
// and always starts one. Such a server lives in a temporary directory, answers on a socket there alone, and ends with the
// test. Where there are no programs either, tests are skipped.
//
// [StartPatroni] starts three servers under Patroni, for tests in which nobody but Patroni promotes a standby.
//
// The programs refuse to run as root. When the tests do, on Linux, the server runs as the user postgres or nobody.
package postgrestest
