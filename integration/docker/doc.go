// Package docker runs one Compose project under Debian's Docker and under a guest's launcher, and compares what its services
// observe. It exports nothing.
//
//	bash .ci/release docker                                     # installs the tools, and runs the test
//	CLAVIGER_DOCKER=/var/tmp/docker bash .ci/release docker     # keeps Debian's packages for the next run
//
// The test needs root, and skips without $CLAVIGER_DOCKER. Each side is a machine: Debian 13 with systemd, in namespaces of its own
// that have no outside network. There is no emulator.
//
// The guest's machine has the files that 'claviger guest build' stages, with the real units, journald, firewall and crun. Three parts
// are imitated. testdata/stage takes the place of mkosi, a file takes that of the credentials server, and the test reads the
// journal without the log server. integration/images has the real ones. Limits on memory and tasks are not compared.
//
// To compare something else, add a line to a script in testdata/shop/checks. The test has no expected values, because Docker
// supplies them. A difference passes only if 'claviger guest check' names it.
package docker
