// Package chaos checks that a cluster stays consistent under random faults and hostile hosts.
//
// TestProcessChaos starts clavigerd-sim processes. Where the machine allows it, each has its own network namespace, on a switch that the
// test controls. The test then injects faults in rounds:
//
//   - Processes: kill -9, SIGSTOP, interrupted admissions, clones and impostors.
//   - Network: partitions, one-way links, and lost, late or duplicated packets.
//   - Machines: full disks, data folders that are rolled back, wiped or swapped, and clocks that are wrong by days.
//
// A "tolerated" round affects a minority of the slots. In a "wild" round, every node may be frozen, cut off or given a wrong time, but a
// majority keeps its root secrets. Every sixth round is a "wave": a majority stops cleanly, and the rest must go on releasing keys.
// Between two waves is a "reboot", in which all nodes stop cleanly and return.
// Meanwhile, clients ask random nodes for keys and for the size of the transparency log, and read and advance one rollback register.
// No read of it may return an outdated version, even if a fault has made the client try several nodes. Intruders ask for keys that they must not get.
//
// After each round the test removes all faults. Every slot must then have a ready node, and keys must be released again. Porcupine checks
// that the clients' history is linearizable as one counter. Receipts, roots, keys, terms, configurations and applied indexes must agree,
// and each receipt of a policy must match one line of its audit trail. The flag -chaos.blind and TestCounterHistories show that the check
// can fail.
//
// The files use these terms:
//
//   - The runner is the child process of the test that performs the run inside the namespaces.
//   - The nemesis, as in Jepsen, chooses and injects the faults. Its victims are the slots that it targets in a round.
//   - A slot is a position in the cluster, and a boot is one process of a node, from start to exit.
//   - Each slot has two hosts. Its regular node runs on the home host, and clones and impostors run on the spare host.
//   - A clone is a second process with the slot's machine identity. An impostor claims the slot from another machine.
//   - A release is a key release. Each appends one leaf to the transparency log.
//   - A gap is a period in which no client gets a key.
//   - A violation is an observation that fails the run.
//
// To run it for longer:
//
//	CLAVIGER_TEST_ALL=1 go test ./integration/chaos -run TestProcessChaos -v -timeout 40m -args -chaos.minutes=30 -chaos.seed=1 -chaos.nodes=5
package chaos
