// Package status collects the status report and the metrics of a function host, for the operator of its machine. That
// operator is not trusted, so the package reveals only what the machine could observe anyway.
package status

import (
	"time"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
)

// MostStatus is the maximum length of each list in a status report, such as the projects or the running calls.
const MostStatus = 50

// PeerStatus describes another function host that shares the database.
type PeerStatus struct {
	Address string `json:"address"`
	Silent  int    `json:"silent_seconds,omitempty"` // seconds since its last heartbeat
	Gone    bool   `json:"gone,omitempty"`           // the other hosts have taken over its work
}

// RunningCall is a call in flight.
type RunningCall struct {
	Project  string `json:"project_id"`
	Function string `json:"function,omitempty"` // absent for a job
	Millis   int64  `json:"milliseconds"`
	Waits    bool   `json:"waits,omitempty"` // the call is waiting to run
}

// Summary describes the calls of all projects in the last Period.
type Summary struct {
	Seconds  int // the length of the window, which is less than Period shortly after the start
	Outcomes map[string]int
	P50, P99 int64 // percentiles of the call duration, in milliseconds
	Longest  []RunningCall
}

// Project describes one project in the last Period.
type Project struct {
	Calls     int
	Refused   int
	Overtaken int       // commits that failed because another host committed first
	Refusal   wire.Code // the code of the last refusal
	Last      time.Time // when the last call ended
	RefusedAt time.Time // when the last refusal happened
	Due       time.Time // when background work is next due
	Oldest    time.Time // when the next job was accepted
	Jobs      int64     // unfinished jobs, rounded up
	Bytes     int64     // not set by this package
}

// WholeMiB rounds a number of bytes up to a whole MiB. Exact memory usage would reveal the sizes of values.
func WholeMiB(n int64) int64 { return (n + 1<<20 - 1) &^ (1<<20 - 1) }
