package api

// LeaveOnStop is the operators' statement that decides whether a node gives up its vote when it stops cleanly. If it does,
// the cluster continues even with one running node, but that node's disk then has the only copy of new writes.
//
// A new cluster begins with the setting enabled. One that was updated from a feature level below 19 begins without it.
type LeaveOnStop struct {
	_       struct{} `cbor:",toarray"`
	Enabled bool     `json:"enabled"`
}

// AdminKind returns AdminLeaveOnStop.
func (*LeaveOnStop) AdminKind() string { return AdminLeaveOnStop }

// Check returns nil.
func (*LeaveOnStop) Check() error { return nil }
