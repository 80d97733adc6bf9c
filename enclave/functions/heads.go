package functions

import (
	"crypto/sha256"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/framing"
)

// prefixHead is what the entries of the hosts' store begin with that say which version of a project's store is the newest. Then comes what the
// store's register is named by.
const prefixHead = "r/"

// acceptedOf is what the register is named by in which people accept an older state of a project in place of the newest version, once the hosts'
// store knows that.
func acceptedOf(named ProjectID, newest [32]byte) ProjectID {
	return sha256.Sum256(framing.Fields("claviger/functions/accepted/v1", named[:], newest[:]))
}

// register returns the freshness register of a project's store, nil if there is none yet.
func (h *Host) register(named ProjectID) persist.Register {
	own := h.cfg.Registers(named)
	if own == nil || h.common == nil || h.common.heads == nil {
		return own
	}
	return h.common.heads.Register(string(named[:]), own, func(newest [32]byte) persist.Register { return h.cfg.Registers(acceptedOf(named, newest)) })
}
