// Package wasi is a minimal WASI preview 1 for modules that nobody vouches for: arguments, a clock, random numbers, a log, and read-only
// files in memory. Every function of the standard links. Nothing here reaches the operating system.
package wasi

import (
	"encoding/binary"
	"maps"
	"math"
	"time"
)

// Module is the name under which modules import the functions.
const Module = "wasi_snapshot_preview1"

// Config is what a module finds at its start.
type Config struct {
	Files     *Files // preopened as "/"; may be nil
	Args, Env []string
}

// System is the call in which a module runs. Its methods may panic to end the call.
type System interface {
	Now() time.Time
	Sleep(d time.Duration) // moves Now
	Random(p []byte)
	Print(fd uint32, text []byte) // fd is 1 or 2
	Exit(code uint32)
}

// Process is the state of one instance. The zero value has no files. One goroutine uses it.
type Process struct {
	config Config
	open   map[uint32]descriptor
	closed [rootFD]bool // the standard streams
}

// NewProcess returns the state before a module has run.
func NewProcess(c Config) Process {
	p := Process{config: c}
	if c.Files != nil {
		p.open = map[uint32]descriptor{rootFD: {node: c.Files.nodes["."]}}
	}
	return p
}

// Clone returns an independent copy.
func (p Process) Clone() Process { return Process{p.config, maps.Clone(p.open), p.closed} }

type errno uint64

const (
	success, errBadf, errFault, errInval, errIsdir, errMfile = errno(0), errno(8), errno(21), errno(28), errno(31), errno(33)
	errNoent, errNosys, errNotdir, errRofs, errSpipe         = errno(44), errno(52), errno(54), errno(69), errno(70)
)

// Function is one import. Params has i for an i32 and I for an i64. The result is an i32, but proc_exit has none.
type Function struct {
	Params string
	run    func(*call) errno
}

func answer(e errno) func(*call) errno { return func(*call) errno { return e } }

// answerIfOpen is answer for a function whose first argument is a descriptor.
func answerIfOpen(e errno) func(*call) errno {
	return func(c *call) errno { c.descriptor(); return e }
}

// Functions are all imports, by name.
var Functions = map[string]Function{
	"args_get":          {"ii", func(c *call) errno { return c.strings(c.config.Args) }},
	"args_sizes_get":    {"ii", func(c *call) errno { return c.sizes(c.config.Args) }},
	"environ_get":       {"ii", func(c *call) errno { return c.strings(c.config.Env) }},
	"environ_sizes_get": {"ii", func(c *call) errno { return c.sizes(c.config.Env) }},
	"clock_res_get":     {"ii", func(c *call) errno { return c.putTime(c.arg(1), uint64(time.Millisecond)) }},
	"clock_time_get":    {"iIi", func(c *call) errno { return c.putTime(c.arg(2), c.now()) }},
	"random_get":        {"ii", func(c *call) errno { c.system.Random(c.bytes(c.arg(0), c.arg(1))); return success }},
	"proc_exit":         {"i", func(c *call) errno { c.system.Exit(c.arg(0)); return success }},
	"poll_oneoff":       {"iiii", (*call).poll},
	"sched_yield":       {"", answer(success)},

	"fd_close": {"i", (*call).close}, "fd_fdstat_get": {"ii", (*call).fdstat}, "fd_filestat_get": {"ii", (*call).filestat},
	"fd_pread": {"iiiIi", (*call).pread}, "fd_read": {"iiii", (*call).read}, "fd_readdir": {"iiiIi", (*call).readdir},
	"fd_prestat_get": {"ii", (*call).prestat}, "fd_prestat_dir_name": {"iii", (*call).prestatName},
	"fd_seek": {"iIii", (*call).seek}, "fd_tell": {"ii", (*call).tell}, "fd_write": {"iiii", (*call).write},
	"path_filestat_get": {"iiiii", (*call).pathStat}, "path_open": {"iiiiiIIii", (*call).pathOpen},
	"fd_advise": {"iIIi", answerIfOpen(success)}, "fd_fdstat_set_flags": {"ii", answerIfOpen(success)}, "path_readlink": {"iiiiii", (*call).readlink},

	"fd_allocate": {"iII", answerIfOpen(errRofs)}, "fd_filestat_set_size": {"iI", answerIfOpen(errRofs)}, "fd_filestat_set_times": {"iIIi", answerIfOpen(errRofs)},
	"fd_pwrite": {"iiiIi", answerIfOpen(errRofs)}, "path_create_directory": {"iii", answerIfOpen(errRofs)}, "path_link": {"iiiiiii", answerIfOpen(errRofs)},
	"path_filestat_set_times": {"iiiiIIi", answerIfOpen(errRofs)}, "path_remove_directory": {"iii", answerIfOpen(errRofs)},
	"path_rename": {"iiiiii", answerIfOpen(errRofs)}, "path_symlink": {"iiiii", answer(errRofs)}, "path_unlink_file": {"iii", answerIfOpen(errRofs)},

	"fd_datasync": {"i", answerIfOpen(errInval)}, "fd_sync": {"i", answerIfOpen(errInval)}, "fd_fdstat_set_rights": {"iII", answerIfOpen(errNosys)},
	"fd_renumber": {"ii", answerIfOpen(errNosys)}, "proc_raise": {"i", answer(errNosys)}, "sock_accept": {"iii", answerIfOpen(errNosys)},
	"sock_recv": {"iiiiii", answerIfOpen(errNosys)}, "sock_send": {"iiiii", answerIfOpen(errNosys)}, "sock_shutdown": {"ii", answerIfOpen(errNosys)},
}

// Call runs the function on an instance's memory, and returns the error number.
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

// call is one use of a function. Its accessors end the function by a panic with an errno.
type call struct {
	*Process
	system System
	memory []byte
	args   []uint64
}

var le = binary.LittleEndian

func (c *call) arg(i int) uint32 { return uint32(c.args[i]) }

func (c *call) bytes(at, n uint32) []byte {
	if uint64(at)+uint64(n) > uint64(len(c.memory)) {
		panic(errFault)
	}
	return c.memory[at:][:n]
}

// maxRecords bounds the buffers of one read or write, and the subscriptions of one poll.
const maxRecords = 1024

func (c *call) records(at, n, size uint32) []byte {
	if n > maxRecords {
		panic(errInval)
	}
	return c.bytes(at, n*size)
}

func (c *call) put32(at uint32, v int) errno {
	le.PutUint32(c.bytes(at, 4), uint32(v))
	return success
}

func (c *call) put64(at uint32, v uint64) errno {
	le.PutUint64(c.bytes(at, 8), v)
	return success
}

func (c *call) sizes(list []string) errno {
	total := 0
	for _, s := range list {
		total += len(s) + 1
	}
	c.put32(c.arg(0), len(list))
	return c.put32(c.arg(1), total)
}

func (c *call) strings(list []string) errno {
	at := c.arg(1)
	for i, s := range list {
		c.put32(c.arg(0)+4*uint32(i), int(at))
		at += uint32(copy(c.bytes(at, uint32(len(s)+1)), s+"\x00"))
	}
	return success
}

// putTime answers for the clock in the first argument.
func (c *call) putTime(at uint32, nanoseconds uint64) errno {
	const clocks = 4 // real time, monotonic time, and the time of the process and of the thread
	if c.arg(0) >= clocks {
		return errInval
	}
	return c.put64(at, nanoseconds)
}

// now is the time of every clock. It is never 0, which Go's runtime takes for a broken clock.
func (c *call) now() uint64 { return uint64(max(1, c.system.Now().UnixNano())) }

// poll never waits. Descriptors are always ready. If there are only clocks, the time jumps to the first of them.
func (c *call) poll() errno {
	const subscriptionSize, eventSize, clock, absolute = 48, 32, 0, 1
	n, now := c.arg(2), c.now()
	if n == 0 {
		return errInval
	}
	subscriptions, events := c.records(c.arg(0), n, subscriptionSize), c.records(c.arg(1), n, eventSize)
	waits, first := make([]uint64, n), uint64(math.MaxInt64)
	for i := range waits {
		if s := subscriptions[i*subscriptionSize:]; s[8] == clock {
			if waits[i] = le.Uint64(s[24:]); s[40]&absolute != 0 {
				waits[i] -= min(waits[i], now)
			}
		}
		first = min(first, waits[i])
	}
	c.system.Sleep(time.Duration(first))
	ready := 0
	for i, wait := range waits {
		if s := subscriptions[i*subscriptionSize:]; wait <= first {
			var event [eventSize]byte
			copy(event[:8], s)
			event[10] = s[8]
			copy(events[ready*eventSize:], event[:])
			ready++
		}
	}
	return c.put32(c.arg(3), ready)
}
