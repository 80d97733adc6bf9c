// Package status tells the owner of a function host's machine how the host is: in a document, and in metrics. It tells only what the machine's
// host can find out anyway.
package status

import (
	"time"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
)

// MostStatus bounds the projects in a Status, and the running calls.
const MostStatus = 50

// PeerStatus is another host of the same database.
type PeerStatus struct {
	Address string `json:"address"`
	Silent  int    `json:"silent_seconds,omitempty"` // without a sign of life
	Gone    bool   `json:"gone,omitempty"`           // others do its work
}

// RunningCall is a call in flight.
type RunningCall struct {
	Project  string `json:"project_id"`
	Function string `json:"function,omitempty"` // absent for a job
	Millis   int64  `json:"milliseconds"`
	Waits    bool   `json:"waits,omitempty"` // for its turn
}

// Summary is about the calls of all projects in the last Period.
type Summary struct {
	Seconds  int // of the Period that have passed since the start
	Outcomes map[string]int
	P50, P99 int64 // milliseconds
	Longest  []RunningCall
}

// Project is about one project in the last Period.
type Project struct {
	Calls, Refused, Overtaken    int
	Refusal                      wire.Code
	Last, RefusedAt, Due, Oldest time.Time
	Jobs                         int64
	Bytes                        int64 // for the caller to set
}

// WholeMiB rounds bytes up. The exact use of memory would tell the sizes of values.
func WholeMiB(n int64) int64 { return (n + 1<<20 - 1) &^ (1<<20 - 1) }
