// Package threads limits how many operating system threads are blocked in calls to the host at the same time.
//
// A system call on a file blocks its thread until the disk responds, and Go then starts another thread for the remaining work. An EGo
// enclave has only 30 threads for Go. When all of them are blocked, all other work stops, even Raft. So a call must go through Hold if it
// may block, and if the number of such calls grows with the number of clients. Network connections wait without a thread, and do not need
// Hold.
//
// GrowStack prepares a new goroutine for deep calls.
package threads

const (
	// Holding is how many calls of Hold may run at the same time, in the whole process.
	Holding = 10

	// Running is how many threads may run Go code at the same time in an enclave. Together with Holding, it leaves ten of the 30 threads.
	// Those are for the runtime itself, for the few other goroutines that block, such as the log writer, and for network calls that are slow
	// because the machine is busy.
	Running = 10
)

var permits = make(chan struct{}, Holding)

// Hold runs a call that may block on the host, once fewer than Holding such calls are running. The call must not use Hold itself, because
// nested calls could use up all permits and deadlock.
func Hold[T any](call func() (T, error)) (T, error) {
	permits <- struct{}{}
	defer func() { <-permits }()
	return call()
}

// HoldFor is like Hold, for a call that returns only an error.
func HoldFor(call func() error) error {
	_, err := Hold(func() (struct{}, error) { return struct{}{}, call() })
	return err
}
