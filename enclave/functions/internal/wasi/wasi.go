// Package wasi is a minimal implementation of WASI preview 1 for untrusted modules. It provides arguments, a clock,
// random numbers, a log, and read-only files in memory. A module can import every function of the standard, but the
// unsupported ones return errors. Nothing in this package accesses the operating system.
package wasi

import (
	"encoding/binary"
	"maps"
	"math"
	"time"
)

// Module is the name under which modules import the functions.
const Module = "wasi_snapshot_preview1"

// Config is the environment in which a module starts.
type Config struct {
	Files     *Files // preopened as "/"; may be nil
	Args, Env []string
}

// System provides the services of the function call in which a module runs. Its methods may panic to end that call.
type System interface {
	Now() time.Time
	Sleep(d time.Duration) // advances Now
	Random(p []byte)
	Print(fd uint32, text []byte) // fd is 1 or 2
	Exit(code uint32)
}

// Process is the WASI state of one instance. The zero value has no files. It is not safe for concurrent use.
type Process struct {
	config Config
	open   map[uint32]descriptor
	closed [rootFD]bool // which of the standard streams have been closed
}

// NewProcess returns the initial state of an instance.
func NewProcess(c Config) Process {
	p := Process{config: c}
	if c.Files != nil {
		p.open = map[uint32]descriptor{rootFD: {node: c.Files.nodes["."]}}
	}
	return p
}

// Clone returns an independent copy.
func (p Process) Clone() Process { return Process{p.config, maps.Clone(p.open), p.closed} }

// errno is an error number of WASI.
type errno uint64

const (
	success   errno = 0
	errBadf   errno = 8
	errFault  errno = 21
	errInval  errno = 28
	errIsdir  errno = 31
	errMfile  errno = 33
	errNoent  errno = 44
	errNosys  errno = 52
	errNotdir errno = 54
	errRofs   errno = 69
	errSpipe  errno = 70
)

// Function is one WASI function. Params has one letter for each parameter: i for an i32, and I for an i64. Every
// function returns an i32, except proc_exit, which returns nothing.
type Function struct {
	Params string
	run    func(*call) errno
}

// alwaysReturn returns an implementation that does nothing and returns e.
func alwaysReturn(e errno) func(*call) errno { return func(*call) errno { return e } }

// returnIfOpen is like alwaysReturn, but the implementation first fails with errBadf unless argument 0 is an open
// descriptor.
func returnIfOpen(e errno) func(*call) errno {
	return func(c *call) errno {
		c.descriptorArg()
		return e
	}
}

// Functions contains all functions of WASI preview 1, by name.
var Functions = map[string]Function{
	"args_get":          {"ii", func(c *call) errno { return c.putStrings(c.config.Args) }},
	"args_sizes_get":    {"ii", func(c *call) errno { return c.putSizes(c.config.Args) }},
	"environ_get":       {"ii", func(c *call) errno { return c.putStrings(c.config.Env) }},
	"environ_sizes_get": {"ii", func(c *call) errno { return c.putSizes(c.config.Env) }},
	"clock_res_get":     {"ii", func(c *call) errno { return c.putTime(c.arg(1), uint64(time.Millisecond)) }},
	"clock_time_get":    {"iIi", func(c *call) errno { return c.putTime(c.arg(2), c.now()) }},
	"random_get":        {"ii", (*call).randomGet},
	"proc_exit":         {"i", (*call).procExit},
	"poll_oneoff":       {"iiii", (*call).pollOneoff},
	"sched_yield":       {"", alwaysReturn(success)},

	// Files and standard streams.
	"fd_advise":           {"iIIi", returnIfOpen(success)},
	"fd_close":            {"i", (*call).fdClose},
	"fd_fdstat_get":       {"ii", (*call).fdFdstatGet},
	"fd_fdstat_set_flags": {"ii", returnIfOpen(success)},
	"fd_filestat_get":     {"ii", (*call).fdFilestatGet},
	"fd_pread":            {"iiiIi", (*call).fdPread},
	"fd_prestat_dir_name": {"iii", (*call).fdPrestatDirName},
	"fd_prestat_get":      {"ii", (*call).fdPrestatGet},
	"fd_read":             {"iiii", (*call).fdRead},
	"fd_readdir":          {"iiiIi", (*call).fdReaddir},
	"fd_seek":             {"iIii", (*call).fdSeek},
	"fd_tell":             {"ii", (*call).fdTell},
	"fd_write":            {"iiii", (*call).fdWrite},
	"path_filestat_get":   {"iiiii", (*call).pathFilestatGet},
	"path_open":           {"iiiiiIIii", (*call).pathOpen},
	"path_readlink":       {"iiiiii", (*call).pathReadlink},

	// Functions that would modify the read-only file system.
	"fd_allocate":             {"iII", returnIfOpen(errRofs)},
	"fd_filestat_set_size":    {"iI", returnIfOpen(errRofs)},
	"fd_filestat_set_times":   {"iIIi", returnIfOpen(errRofs)},
	"fd_pwrite":               {"iiiIi", returnIfOpen(errRofs)},
	"path_create_directory":   {"iii", returnIfOpen(errRofs)},
	"path_filestat_set_times": {"iiiiIIi", returnIfOpen(errRofs)},
	"path_link":               {"iiiiiii", returnIfOpen(errRofs)},
	"path_remove_directory":   {"iii", returnIfOpen(errRofs)},
	"path_rename":             {"iiiiii", returnIfOpen(errRofs)},
	"path_symlink":            {"iiiii", alwaysReturn(errRofs)}, // its first argument is not a descriptor
	"path_unlink_file":        {"iii", returnIfOpen(errRofs)},

	// Unsupported functions.
	"fd_datasync":          {"i", returnIfOpen(errInval)},
	"fd_sync":              {"i", returnIfOpen(errInval)},
	"fd_fdstat_set_rights": {"iII", returnIfOpen(errNosys)},
	"fd_renumber":          {"ii", returnIfOpen(errNosys)},
	"proc_raise":           {"i", alwaysReturn(errNosys)},
	"sock_accept":          {"iii", returnIfOpen(errNosys)},
	"sock_recv":            {"iiiiii", returnIfOpen(errNosys)},
	"sock_send":            {"iiiii", returnIfOpen(errNosys)},
	"sock_shutdown":        {"ii", returnIfOpen(errNosys)},
}

// Call runs the function on an instance's memory, and returns the WASI error number, which is 0 for success.
func (f Function) Call(p *Process, s System, memory []byte, args []uint64) (number uint64) {
	defer func() {
		switch stop := recover().(type) {
		case nil:
		case errno:
			number = uint64(stop)
		default:
			panic(stop)
		}
	}()
	return uint64(f.run(&call{p, s, memory, args}))
}

// call is one invocation of a WASI function. Its helper methods fail the invocation by panicking with an errno, which
// Function.Call recovers and returns.
type call struct {
	*Process
	system System
	memory []byte
	args   []uint64
}

var le = binary.LittleEndian

func (c *call) arg(i int) uint32 { return uint32(c.args[i]) }

// bytesAt returns n bytes of the module's memory. It fails the call with errFault if they are out of bounds.
func (c *call) bytesAt(at, n uint32) []byte {
	if uint64(at)+uint64(n) > uint64(len(c.memory)) {
		panic(errFault)
	}
	return c.memory[at:][:n]
}

// maxRecords bounds the number of buffers in one read or write, and the number of subscriptions in one poll.
const maxRecords = 1024

// recordsAt returns the memory of an array of n records, each of the given size.
func (c *call) recordsAt(at, n, size uint32) []byte {
	if n > maxRecords {
		panic(errInval)
	}
	return c.bytesAt(at, n*size)
}

func (c *call) put32(at uint32, v int) errno {
	le.PutUint32(c.bytesAt(at, 4), uint32(v))
	return success
}

func (c *call) put64(at uint32, v uint64) errno {
	le.PutUint64(c.bytesAt(at, 8), v)
	return success
}

// randomGet implements random_get(buffer, length).
func (c *call) randomGet() errno {
	c.system.Random(c.bytesAt(c.arg(0), c.arg(1)))
	return success
}

// procExit implements proc_exit(code).
func (c *call) procExit() errno {
	c.system.Exit(c.arg(0))
	return success
}

// putSizes implements args_sizes_get and environ_sizes_get. It writes the number of strings to the address in argument
// 0, and their total size, including terminators, to the address in argument 1.
func (c *call) putSizes(list []string) errno {
	total := 0
	for _, s := range list {
		total += len(s) + 1
	}
	c.put32(c.arg(0), len(list))
	return c.put32(c.arg(1), total)
}

// putStrings implements args_get and environ_get. It writes the NUL-terminated strings to the buffer in argument 1, and
// their addresses to the array in argument 0.
func (c *call) putStrings(list []string) errno {
	at := c.arg(1)
	for i, s := range list {
		c.put32(c.arg(0)+4*uint32(i), int(at))
		terminated := s + "\x00"
		copy(c.bytesAt(at, uint32(len(terminated))), terminated)
		at += uint32(len(terminated))
	}
	return success
}

// putTime writes a time to the given address, provided that argument 0 is the ID of a valid clock.
func (c *call) putTime(address uint32, nanoseconds uint64) errno {
	const clocks = 4 // real time, monotonic time, and the time of the process and of the thread
	if c.arg(0) >= clocks {
		return errInval
	}
	return c.put64(address, nanoseconds)
}

// now returns the time in nanoseconds, which is the same for all clocks. It never returns 0, because Go's runtime would
// conclude that the clock is broken.
func (c *call) now() uint64 { return uint64(max(1, c.system.Now().UnixNano())) }

// Sizes of the structures of poll_oneoff, and offsets of their fields, in bytes. Both structures start with 8 bytes of
// user data.
const (
	subscriptionSize    = 48
	subscriptionType    = 8
	subscriptionTimeout = 24
	subscriptionFlags   = 40

	eventSize = 32
	eventType = 10
)

// pollOneoff implements poll_oneoff(subscriptions, events, count, result). It never blocks. Descriptors are always
// ready. If all subscriptions are for clocks, the virtual time jumps to the earliest timeout.
func (c *call) pollOneoff() errno {
	n := c.arg(2)
	now := c.now()
	if n == 0 {
		return errInval
	}
	subscriptions := c.recordsAt(c.arg(0), n, subscriptionSize)
	events := c.recordsAt(c.arg(1), n, eventSize)

	waits := make([]uint64, n)
	shortest := uint64(math.MaxInt64)
	for i := range waits {
		waits[i] = waitOf(subscriptions[i*subscriptionSize:], now)
		shortest = min(shortest, waits[i])
	}
	c.system.Sleep(time.Duration(shortest))

	ready := 0
	for i, wait := range waits {
		if wait > shortest {
			continue
		}
		subscription := subscriptions[i*subscriptionSize:]
		var event [eventSize]byte
		copy(event[:8], subscription) // the user data
		event[eventType] = subscription[subscriptionType]
		copy(events[ready*eventSize:], event[:])
		ready++
	}
	return c.put32(c.arg(3), ready)
}

// waitOf returns the nanoseconds from now until a subscription is ready.
func waitOf(subscription []byte, now uint64) uint64 {
	const typeClock, flagAbsolute = 0, 1
	if subscription[subscriptionType] != typeClock {
		return 0 // a descriptor is always ready
	}
	timeout := le.Uint64(subscription[subscriptionTimeout:])
	if subscription[subscriptionFlags]&flagAbsolute != 0 {
		return timeout - min(timeout, now) // the time until the deadline, or 0 if it has passed
	}
	return timeout
}
