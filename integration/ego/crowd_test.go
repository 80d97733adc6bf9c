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
	"github.com/claviger/claviger/enclave/functions"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

// crowdSize is how many do the same at a time: more than an enclave has threads.
const crowdSize = maxThreads + 15

const crowdCode = `export async function put(v) { await kv.put("k", v); return kv.get("k"); }`

// crowd comes to all daemons at once. Owners deploy projects and call them, each of which has a store of its own: every change
// holds a thread until it is on the disk. Strangers connect to a node with clocks that are hours ahead: what it shows to others
// is too old for them, so each gets a quote of its own, which holds a thread while it is made. Apps ask for keys.
func (s *site) crowd() error {
	runtime, err := s.runtimeKey(s.t.Context(), nil)
	if err != nil {
		return err
	}
	group, ctx := errgroup.WithContext(s.t.Context())
	for i := range crowdSize {
		group.Go(func() error { return s.project(ctx, runtime, i) })
		group.Go(func() error { return s.app(ctx, i) })
		group.Go(func() error {
			_, err := s.runtimeKey(ctx, func() time.Time { return time.Now().Add(2 * time.Hour) })
			return err
		})
	}
	return group.Wait()
}

// config is that of an app, or without a TEE that of somebody else. The nodes get collateral by themselves.
func (s *site) config(tee enclave.TEE) client.Config {
	c := client.Config{ClusterID: s.cluster, Endpoints: []string{s.at(101), s.at(102), s.at(103)}, Root: s.world.Root()}
	if tee != nil {
		c.Attest = ratls.Attester(tee.Quote, func(context.Context, []byte) (*attest.Collateral, error) { return nil, nil })
	}
	return c
}

// runtimeKey asks a node for the key that calls of functions are sealed to.
func (s *site) runtimeKey(ctx context.Context, clock func() time.Time) (api.PublicKeyReply, error) {
	config := s.config(nil)
	config.Clock, config.Endpoints = clock, config.Endpoints[:1]
	c, err := client.New(config)
	if err != nil {
		return api.PublicKeyReply{}, err
	}
	defer c.Close()
	return c.PublicKey(ctx, functions.KeyRequest(runtimeImage.Constraint()))
}

// app asks for a key from a machine of its own.
func (s *site) app(ctx context.Context, i int) error {
	machine, err := s.world.Machine(fmt.Sprint("crowd-", i))
	if err != nil {
		return err
	}
	image := sim.App("crowd")
	tee, err := machine.Launch(image)
	if err != nil {
		return err
	}
	c, err := client.New(s.config(tee))
	if err != nil {
		return err
	}
	defer c.Close()
	if _, _, err := c.Key(ctx, api.KeyRequest{Constraint: image.Constraint(), Name: "db", Purpose: "aes-256"}); err != nil {
		return fmt.Errorf("app %d: %w", i, err)
	}
	return nil
}

// project deploys code as a new owner and calls it.
func (s *site) project(ctx context.Context, runtime api.PublicKeyReply, i int) error {
	owner := ed25519.NewKeyFromSeed(bytes.Repeat([]byte{byte(i)}, ed25519.SeedSize))
	id, err := functions.ProjectIDOf(owner.Public().(ed25519.PublicKey), "crowd")
	if err != nil {
		return err
	}
	c := functions.Client{Endpoint: "http://" + s.at(301), Target: functions.Target{
		RuntimeKey: runtime.PublicKey, Runtime: runtime.Constraint, Project: id, Code: functions.HashCode([]byte(crowdCode)),
	}}
	if _, err := c.Deploy(ctx, owner, "crowd", []byte(crowdCode), 1); err != nil {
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
