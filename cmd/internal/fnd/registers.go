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

// askTime bounds the question whether the cluster has registers.
const askTime = 10 * time.Second

// registers returns where the newest state of each project is written down: in the cluster, whose word the host cannot take back.
// Until all nodes of the cluster have been updated there are none. Projects go on without then, and begin with theirs when they are
// opened next.
func (s *Service) registers(without bool) func(functions.ProjectID) persist.Register {
	if without {
		return nil
	}
	var registered atomic.Bool // the cluster has registers
	return func(id functions.ProjectID) persist.Register {
		r, err := s.keys.Register("functions/store/" + id.String())
		if err != nil {
			return noRegister{err}
		}
		if registered.Load() {
			return r
		}
		ctx, cancel := context.WithTimeout(context.Background(), askTime)
		defer cancel()
		if _, _, err := r.Read(ctx); tooEarly(err) {
			s.log.Warn("the cluster does not support rollback registers yet: update all of its nodes; until then this machine's host can roll back data", "project", id.String())
			return nil
		} else if err == nil {
			registered.Store(true)
		}
		return r
	}
}

// tooEarly reports whether nodes say that they, or others, have to be updated first.
func tooEarly(err error) bool {
	p, ok := errors.AsType[*api.Problem](err)
	return errors.Is(err, client.ErrOutdated) || (ok && p.Code == api.CodeNodeOutdated)
}

// noRegister stands for a register that there cannot be.
type noRegister struct{ err error }

// Read implements persist.Register.
func (r noRegister) Read(context.Context) (uint64, [32]byte, error) { return 0, [32]byte{}, r.err }

// Swap implements persist.Register.
func (r noRegister) Swap(context.Context, uint64, [32]byte) error { return r.err }
