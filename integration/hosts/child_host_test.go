package hosts

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/postgres"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

// This file has the code of the child processes that tests start as hosts. killed_hosts_test.go checks what they report.

// hostConfig configures a child process. App, Functions or Stores selects its role. With none of them, it reads and writes random values for
// TestHostsAreKilled.
type hostConfig struct {
	World, Cluster, Database, Schema, Machine string
	App                                       bool          // the host is an instance of an app
	Keys                                      int           // the number of values
	Heads                                     bool          // each value is in a store of its own, and all of them share a register
	Functions                                 bool          // the host serves functions
	Clock                                     time.Duration // the clock offset of a function host
	Stores                                    int           // the number of stores in BenchmarkRegisters
}

// hostStep is one line of a host's output. It reports either the start or the result of an operation.
type hostStep struct {
	At      int64  // nanoseconds of the machine's monotonic clock, which all processes share
	Op      int    // counts the operations of a process
	Begins  bool   `json:",omitempty"`
	Key     int    `json:",omitempty"`
	Write   string `json:",omitempty"` // the new value; empty for a read
	Found   string `json:",omitempty"` // the value before
	Unknown bool   `json:",omitempty"`
	Refused string `json:",omitempty"` // the error of an operation that certainly had no effect
}

func monotonicNanos() int64 {
	var t unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_MONOTONIC, &t); err != nil {
		panic(err)
	}
	return t.Nano()
}

// runChildHost is the main function of every child process. raw is a hostConfig in JSON. In the default role, it reads and replaces values
// until it is killed.
func runChildHost(ctx context.Context, raw string) error {
	var o hostConfig
	if err := json.Unmarshal([]byte(raw), &o); err != nil {
		return err
	}
	if o.App {
		return runAppHost(ctx, &o)
	}
	if o.Functions {
		return runFunctionHost(ctx, &o)
	}
	if o.Stores > 0 {
		return writeStores(ctx, &o)
	}
	stores, err := openStores(ctx, &o)
	if err != nil {
		return err
	}
	out := bufio.NewWriter(os.Stdout)
	tell := func(s hostStep) error { return errors.Join(json.NewEncoder(out).Encode(s), out.Flush()) }
	for n := 1; ctx.Err() == nil; n++ {
		s := hostStep{Op: n, Key: rand.IntN(o.Keys)}
		if rand.IntN(3) > 0 {
			s.Write = fmt.Sprintf("%s.%d.%d", o.Machine, os.Getpid(), n)
		}
		s.At, s.Begins = monotonicNanos(), true
		if err := tell(s); err != nil {
			return err
		}
		s.Begins = false
		s.Found, err = replaceValue(ctx, stores[s.Key%len(stores)], s.Key, s.Write)
		s.At = monotonicNanos()
		switch {
		case err == nil:
		case s.Write == "" || errors.Is(err, persist.ErrConflict):
			s.Refused = err.Error()
		default:
			s.Unknown = true
		}
		if err := tell(s); err != nil {
			return err
		}
	}
	return nil
}

// replaceValue returns the value of a key. Unless write is empty, it replaces the value in the same transaction.
func replaceValue(ctx context.Context, m *persist.Map, key int, write string) (found string, err error) {
	name := fmt.Appendf(nil, "value/%d", key)
	look := func(tx *persist.Tx) error {
		v, _, err := tx.Get(name)
		found = string(v)
		return err
	}
	if write == "" {
		err = m.View(ctx, look)
		return found, err
	}
	err = m.Update(ctx, func(tx *persist.Tx) error { return errors.Join(look(tx), tx.Put(name, []byte(write))) })
	return found, err
}

// openStores launches a simulated enclave, and opens the store with a key and a rollback register from the cluster. With o.Heads, it opens
// one store for each value.
func openStores(ctx context.Context, o *hostConfig) ([]*persist.Map, error) {
	world, err := sim.OpenWorld(o.World)
	if err != nil {
		return nil, err
	}
	machine, err := world.Machine(o.Machine)
	if err != nil {
		return nil, err
	}
	tee, err := machine.Launch(sim.App("ledger"))
	if err != nil {
		return nil, err
	}
	file, err := clusterfile.Read(o.Cluster)
	if err != nil {
		return nil, err
	}
	c, err := client.New(client.Config{
		ClusterID: file.ClusterID, Endpoints: file.Endpoints, Root: world.Root(), Attest: ratls.Attester(tee.Quote, world.Collateral),
	})
	if err != nil {
		return nil, err
	}
	constraint := sim.App("ledger").Constraint()
	key, _, err := c.Key(ctx, api.KeyRequest{Constraint: constraint, Name: "ledger", Purpose: "aes-256", Newest: true})
	if err != nil {
		return nil, err
	}
	table, err := postgres.Open(ctx, postgres.Config{URL: o.Database, Schema: o.Schema})
	if err != nil {
		return nil, err
	}
	open := func(name string, heads *persist.Heads) (*persist.Map, error) {
		own, err := c.Register(constraint, name)
		if err != nil {
			return nil, err
		}
		options := persist.Options{Table: table, Name: name, Key: key, Register: own}
		if heads != nil {
			options.Register = heads.Register(name, own, nil)
		}
		return persist.OpenOrCreate(ctx, options)
	}
	ledger, err := open("ledger", nil)
	if err != nil || !o.Heads {
		return []*persist.Map{ledger}, err
	}
	heads, err := persist.NewHeads(ledger, "", func() bool { return true })
	if err != nil {
		return nil, err
	}
	stores := make([]*persist.Map, o.Keys)
	for i := range stores {
		if stores[i], err = open(fmt.Sprintf("ledger-%d", i), heads); err != nil {
			return nil, err
		}
	}
	return stores, nil
}
