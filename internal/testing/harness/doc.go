// Package harness has what all tests that run Claviger's commands and daemons need:
//
//   - Ports: [Port] and [Ports] reserve them until the test ends.
//   - Builds: [Command] and [CommandDir] build commands on demand, and [Program] builds anything else. The executables come from Go's build
//     cache, so all packages share them.
//   - Daemons: [Start] runs one as a process, and [Daemon] runs one inside the test's process. Both stop it when the test ends, and print
//     the end of its log if the test has failed.
//
// A typical package of tests looks like this:
//
//	func TestMain(m *testing.M) { os.Exit(harness.Run(m)) }
//
//	func TestNodeStarts(t *testing.T) {
//		testtier.Long(t)
//		config := writeConfig(t, harness.Port(t))
//		node := harness.Start(t, "node a", exec.Command(harness.Command(t, "clavigerd-sim"), "--genesis", config))
//		harness.Await(t, node, "msg=ready")
//	}
//
// The compatibility suite does not use this package, because it must drive earlier releases.
package harness
