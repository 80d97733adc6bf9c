package functions

import (
	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
)

// allows says which limit is more than the operator of this machine allows.
func (h *Host) allows(l Limits) *CallError { return wire.AllowedBy(l, h.cfg.Largest) }

// engineLimits are what the Runner enforces. Where the operator allows nothing beyond
// them, its own limits are the defaults.
func (h *Host) engineLimits(l Limits) engine.Limits {
	snapshot := int(l.Snapshot)
	if h.cfg.Largest != (Limits{}) {
		l = wire.WithDefaults(l)
	}
	return engine.Limits{Snapshot: snapshot, Memory: int(l.Memory), Deadline: l.Time, Request: int(l.Arguments), Response: int(l.Result)}
}
