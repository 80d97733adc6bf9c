// Package ego is a test of the product under the limits of EGo's runtime. It exports nothing.
//
// A guest is a static binary of key node and function host (cmd/internal/egoguest, build tag ego), wired as the released
// ones are. A seccomp filter lets those system calls pass that EGo hands to the host, and asks a supervisor in the test about
// all others. The supervisor refuses what EGo refuses. It answers EGo's own calls, for reports and seal keys, from a machine of
// the simulator.
//
// With -ego.whole, TestCluster also follows docs/how-to/sgx.md, and runs the program of 'claviger init seal' as a guest.
//
// With the tag aot, the guest has the translated JavaScript engine, and BenchmarkJavaScript measures it.
//
// # What is imitated
//
//   - System calls, with EGo's limits on their arguments: the table in calls_test.go, which names its sources. So files cannot be
//     mapped, paths cannot be relative to an open directory, and there are no signals, pipes, symbolic links and child processes.
//   - Answers that differ without an error, in answers_test.go: lstat follows links and reports no device for files in memory,
//     statfs returns invented numbers, and resource limits can be set but have no effect.
//     A guest keeps the limit on open files that the unit in deploy/ego gives it.
//   - Directories can be listed and removed with their contents. A Unix socket cannot be bound below a mount.
//   - Threads: a guest that needs more than 30 is ended, and the test prints how many there were. EGo's Go is milder than stock Go:
//     at 30 threads (EGOMAXTHREADS) work waits until one is free, and only threads that C code makes end the program. GOMAXPROCS
//     is 28, as EGo sets it on hosts with many processors.
//   - An empty root in memory with the declared mounts, and an environment of declared names.
//   - A nil dereference ends the process, memory never becomes executable, and the clock moves with the ticks of the host's kernel.
//   - EGo's simulation mode, where all seal keys are zero.
//
// # What is not imitated
//
//   - The size of the enclave's heap. EGo takes all of a mapping from it at once, also what nobody touches.
//   - EGo's os.RemoveAll, which works by path. For stock Go's, a guest may open directories and remove names relative to an open
//     directory, which EGo refuses. TestNoCallsRelativeToADirectory makes sure that the product has no other use for that.
//   - The computation of MRENCLAVE, and EGo's runtime in a bundle. testdata/tools/ego says what it imitates of EGo's command.
//   - EGo's version of Go. Guests are compiled with that of the test.
//   - Name lookups. EGo's C library makes them, and each holds a thread: the function host has four at a time.
//   - What it costs to leave an enclave, and all that hardware does. Nothing here has run in an enclave.
//
// The tests need linux/amd64, a C compiler that links without shared libraries, and the right to make mounts. Without them they
// are skipped.
package ego
