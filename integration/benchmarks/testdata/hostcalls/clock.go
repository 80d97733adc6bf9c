package main

import _ "unsafe" // for go:linkname

// vdsoClock is the address at which the runtime reads the clock without a system call. BenchmarkHostCalls adds this file to the
// key node too, with a build overlay.
//
//go:linkname vdsoClock runtime.vdsoClockgettimeSym
var vdsoClock uintptr

// Without the address, every reading is a system call that can be counted. That includes those of the scheduler and the timers.
func init() { vdsoClock = 0 }
