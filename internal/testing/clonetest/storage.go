package clonetest

import (
	"context"
	"errors"
	"sync"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/enclave/secret"
)

// cluster has the rollback registers that all clones share.
type cluster struct {
	mu        sync.Mutex // also guards the fields of each Machine
	registers map[string]*persisttest.Register
	swaps     int
}

// Machine is what one clone runs on.
type Machine struct {
	Number int                // unique in a sequence
	Files  *persisttest.Files // its disk
	Table  persist.Table      // the shared database, or nil

	cluster   *cluster
	swapsSeen int    // the swaps that its disk reflects
	delay     *delay // nil while the network works
}

// delay holds back one machine's reads or swaps.
type delay struct {
	swaps   bool // it concerns swaps instead of reads
	answers bool // the request reaches the cluster, and only its answer is held back
	ended   chan struct{}
	err     error // what the held requests return; final when ended is closed
}

var errOutage = errors.New("clonetest: the cluster does not answer")

// Register returns the machine's connection to a rollback register.
func (m *Machine) Register(name string) persist.Register {
	m.cluster.mu.Lock()
	defer m.cluster.mu.Unlock()
	if m.cluster.registers[name] == nil {
		m.cluster.registers[name] = new(persisttest.Register)
	}
	return remoteRegister{m.cluster.registers[name], m}
}

// OpenMap opens or creates the same store on every machine.
func (m *Machine) OpenMap(ctx context.Context, name string) (*persist.Map, error) {
	key, err := secret.New([]byte("the key of all clones, 32 bytes."))
	if err != nil {
		return nil, err
	}
	o := persist.Options{Table: m.Table, Name: name, Key: key, Register: m.Register(name)}
	if m.Table == nil {
		o.Files = m.Files
	}
	return persist.OpenOrCreate(ctx, o)
}

// hasNewest reports whether no other machine has committed anything that this one cannot see.
func (m *Machine) hasNewest() bool {
	m.cluster.mu.Lock()
	defer m.cluster.mu.Unlock()
	return m.Table != nil || m.swapsSeen == m.cluster.swaps
}

func (m *Machine) setDelay(d *delay) {
	m.cluster.mu.Lock()
	defer m.cluster.mu.Unlock()
	m.delay = d
}

// send passes a request through the machine's network.
func (m *Machine) send(ctx context.Context, isSwap bool, request func() error) error {
	m.cluster.mu.Lock()
	d := m.delay
	m.cluster.mu.Unlock()
	if d == nil || d.swaps != isSwap {
		return request()
	}
	if d.answers {
		answer := request()
		request = func() error { return answer }
	}
	select {
	case <-d.ended:
	case <-ctx.Done():
		return ctx.Err()
	}
	if d.err != nil {
		return d.err
	}
	return request()
}

type remoteRegister struct {
	*persisttest.Register
	from *Machine
}

func (r remoteRegister) Read(ctx context.Context) (version uint64, digest [32]byte, err error) {
	const isSwap = false
	err = r.from.send(ctx, isSwap, func() (err error) {
		version, digest, err = r.Register.Read(ctx)
		return err
	})
	return version, digest, err
}

func (r remoteRegister) Swap(ctx context.Context, version uint64, digest [32]byte) error {
	const isSwap = true
	return r.from.send(ctx, isSwap, func() error {
		c := r.from.cluster
		c.mu.Lock()
		defer c.mu.Unlock()
		if err := r.Register.Swap(ctx, version, digest); err != nil {
			return err
		}
		if r.from.swapsSeen == c.swaps {
			r.from.swapsSeen++
		}
		c.swaps++
		return nil
	})
}
