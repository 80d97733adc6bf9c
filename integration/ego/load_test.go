//go:build linux && amd64

package ego

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/enclave"
	fnclient "github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

// concurrentClients is the number of clients of each kind. It exceeds the number of threads that an enclave has.
const concurrentClients = maxThreads + 15

const storingFunction = `export async function put(v) { await kv.put("k", v); return kv.get("k"); }`

// runConcurrentClients loads all daemons at once, to show that they stay within EGo's thread limit. There are three kinds of client:
//   - Owners deploy and call projects. Each project has its own store, and each write blocks a thread until it is on the disk.
//   - Apps request keys.
//   - Unauthenticated clients connect to a node with clocks that are hours ahead. The node's cached evidence is too old for them, so
//     each needs a new quote, which also blocks a thread.
func (s *site) runConcurrentClients() error {
	runtime, err := s.runtimeKey(s.t.Context(), nil)
	if err != nil {
		return err
	}
	group, ctx := errgroup.WithContext(s.t.Context())
	for i := range concurrentClients {
		group.Go(func() error { return s.deployAndCallProject(ctx, runtime, i) })
		group.Go(func() error { return s.requestKeyAsApp(ctx, i) })
		group.Go(func() error {
			_, err := s.runtimeKey(ctx, func() time.Time { return time.Now().Add(2 * time.Hour) })
			return err
		})
	}
	return group.Wait()
}

// clientConfig configures an app's client, or an unauthenticated one if tee is nil. It sends no collateral, because the nodes fetch it.
func (s *site) clientConfig(tee enclave.TEE) client.Config {
	c := client.Config{ClusterID: s.cluster, Endpoints: []string{s.addressAt(101), s.addressAt(102), s.addressAt(103)}, Root: s.world.Root()}
	if tee != nil {
		c.Attest = ratls.Attester(tee.Quote, func(context.Context, []byte) (*attest.Collateral, error) { return nil, nil })
	}
	return c
}

// runtimeKey fetches from a node the public key to which function calls are encrypted.
func (s *site) runtimeKey(ctx context.Context, clock func() time.Time) (api.PublicKeyReply, error) {
	config := s.clientConfig(nil)
	config.Clock = clock
	config.Endpoints = config.Endpoints[:1]
	c, err := client.New(config)
	if err != nil {
		return api.PublicKeyReply{}, err
	}
	defer c.Close()
	return c.PublicKey(ctx, fnclient.KeyRequest(runtimeImage.Constraint()))
}

// requestKeyAsApp requests a key from a new simulated machine.
func (s *site) requestKeyAsApp(ctx context.Context, i int) error {
	machine, err := s.world.Machine(fmt.Sprint("crowd-", i))
	if err != nil {
		return err
	}
	image := sim.App("crowd")
	tee, err := machine.Launch(image)
	if err != nil {
		return err
	}
	c, err := client.New(s.clientConfig(tee))
	if err != nil {
		return err
	}
	defer c.Close()
	if _, _, err := c.Key(ctx, api.KeyRequest{Constraint: image.Constraint(), Name: "db", Purpose: "aes-256", Newest: true}); err != nil {
		return fmt.Errorf("app %d: %w", i, err)
	}
	return nil
}

// deployAndCallProject deploys code as a new owner and calls it.
func (s *site) deployAndCallProject(ctx context.Context, runtime api.PublicKeyReply, i int) error {
	owner := ed25519.NewKeyFromSeed(bytes.Repeat([]byte{byte(i)}, ed25519.SeedSize))
	id, err := fnclient.ProjectIDOf(owner.Public().(ed25519.PublicKey), "crowd")
	if err != nil {
		return err
	}
	c := fnclient.Client{Endpoint: "http://" + s.addressAt(301), Target: fnclient.Target{
		RuntimeKey: runtime.PublicKey, Runtime: runtime.Constraint, Project: id, Code: fnclient.HashCode([]byte(storingFunction)),
	}}
	if _, err := c.Deploy(ctx, owner, "crowd", []byte(storingFunction), 1); err != nil {
		return fmt.Errorf("project %d: %w", i, err)
	}
	for _, want := range []string{`"one"`, `"two"`} {
		r, err := c.Call(ctx, "put", []byte("["+want+"]"))
		if err != nil {
			return fmt.Errorf("project %d: %w", i, err)
		}
		if string(r.Value) != want {
			return fmt.Errorf("project %d: %w: %s, want %s", i, errAnswer, r.Value, want)
		}
	}
	return nil
}

var errAnswer = errors.New("a function returned something else")
