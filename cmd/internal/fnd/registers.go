package fnd

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/claviger/claviger/enclave/functions"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

// registerProbeTimeout bounds the read that finds out whether the cluster supports registers.
const registerProbeTimeout = 10 * time.Second

// storeRegisters returns the value of functions.Config.Registers. Each project's newest state is recorded in a rollback register
// in the cluster, where the untrusted host cannot revert it.
//
// The cluster has no registers until all of its nodes have been updated. Until then, projects run without one, and each starts
// to use its register the next time it is opened.
func (s *Service) storeRegisters(disabled bool) func(functions.ProjectID) persist.Register {
	if disabled {
		return nil
	}
	var supported atomic.Bool // the cluster is known to support registers
	return func(id functions.ProjectID) persist.Register {
		r, err := s.keys.Register("functions/store/" + id.String())
		if err != nil {
			return failingRegister{err}
		}
		if supported.Load() {
			return r
		}
		ctx, cancel := context.WithTimeout(context.Background(), registerProbeTimeout)
		defer cancel()
		_, _, err = r.Read(ctx)
		if isClusterOutdated(err) {
			s.log.Warn("the cluster does not support rollback registers yet: update all of its nodes; until then this machine's host can roll back data",
				"project", id.String())
			return nil
		}
		if err == nil {
			supported.Store(true)
		}
		return r
	}
}

// isClusterOutdated reports whether err says that some nodes of the cluster have to be updated first.
func isClusterOutdated(err error) bool {
	p, ok := errors.AsType[*api.Problem](err)
	return errors.Is(err, client.ErrOutdated) || (ok && p.Code == api.CodeNodeOutdated)
}

// failingRegister replaces a register that could not be created. All its operations return that error.
type failingRegister struct{ err error }

// Read implements persist.Register.
func (r failingRegister) Read(context.Context) (uint64, [32]byte, error) { return 0, [32]byte{}, r.err }

// Swap implements persist.Register.
func (r failingRegister) Swap(context.Context, uint64, [32]byte) error { return r.err }
