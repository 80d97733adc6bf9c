package simcluster

import (
	"context"
	"crypto/ed25519"
	"errors"
)

// StopTogether stops the nodes of some slots cleanly and in the same instant, as SIGTERM would. It waits until all have ended.
func (c *Cluster) StopTogether(slots ...string) error {
	for _, slot := range slots {
		c.nodes[slot].cancel()
	}
	var errs []error
	for _, slot := range slots {
		<-c.nodes[slot].Ended
		errs = append(errs, c.nodes[slot].Err)
	}
	return errors.Join(errs...)
}

// StartOnMachine is like Start, but boots the node on another simulated machine. The operator must have authorized the join key.
func (c *Cluster) StartOnMachine(ctx context.Context, slot, machineName string, joinKey ed25519.PrivateKey) error {
	config, err := c.Config(slot)
	if err != nil {
		return err
	}
	machine, err := c.World.Machine(machineName)
	if err != nil {
		return err
	}
	config.TEE, err = machine.Launch(c.image)
	if err != nil {
		return err
	}
	config.JoinKey = func() (ed25519.PrivateKey, error) { return joinKey, nil }
	return c.launchAndWait(ctx, config)
}
