// Package threads bounds how many threads wait for the host at a time.
//
// A system call on a file holds its thread until the disk answers, and Go makes
// another thread for whatever else there is to do. An EGo enclave has 30 threads for
// Go, and when all are held, all other work waits, even Raft's. So calls that may wait,
// and whose number follows the number of callers, go through Hold. Connections
// wait without a thread and need none of this.
//
// GrowStack prepares a new goroutine for deep calls.
package threads

const (
	// Holding is how many calls may hold a thread at a time, in the whole process.
	Holding = 10

	// Running is how many threads may run Go code at a time in an enclave. With
	// Holding it leaves ten: for the runtime's own, for goroutines that are few,
	// such as the one that writes a log, and for calls on connections that take
	// long because the machine is busy.
	Running = 10
)

var permits = make(chan struct{}, Holding)

// Hold runs a call that may wait for the host. The call must not use Hold itself:
// with all places taken by such calls, none of them would go on.
func Hold[T any](call func() (T, error)) (T, error) {
	permits <- struct{}{}
	defer func() { <-permits }()
	return call()
}

// HoldFor is Hold for a call that has no result.
func HoldFor(call func() error) error {
	_, err := Hold(func() (struct{}, error) { return struct{}{}, call() })
	return err
}
