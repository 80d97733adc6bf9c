package operate

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/claviger/claviger/cmd/claviger/internal/cluster"
	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/internal/pause"
)

const (
	leaseSeconds = 120 // how long a killed run blocks the next one
	leaseRenewal = 15 * time.Second
	leaseRequest = 10 * time.Second
)

// lease keeps two runs of apply apart. It guards against accidents only, so the nodes' answers need no attestation.
type lease struct {
	site   *site
	holder string

	stop     context.CancelFunc // ends the renewals; nil before the first take
	renewing sync.WaitGroup
}

func newLease(s *site) *lease { return &lease{site: s, holder: rand.Text()} }

// take gets or renews the lease on each node that answers, and renews it in the background until release.
func (l *lease) take(ctx context.Context) (hasQuorum bool, err error) {
	if l.stop == nil {
		background, stop := context.WithCancel(ctx)
		l.stop = stop
		l.renewing.Go(func() {
			for pause.For(background, leaseRenewal) == nil {
				_, _ = l.request(background, leaseSeconds) // the next take reports a loss
			}
		})
	}
	return l.request(ctx, leaseSeconds)
}

// request asks the nodes in a fixed order, so that one of two simultaneous runs gets all leases.
func (l *lease) request(ctx context.Context, seconds int) (hasQuorum bool, err error) {
	granted, nodes := 0, l.site.spec.KeyNodes()
	for _, described := range nodes {
		limited, cancel := context.WithTimeout(ctx, min(leaseRequest, l.site.Timeout))
		m := &machine{Machine: described}
		if err = l.site.connect(limited, m, manageapi.Admin); err == nil {
			err = l.send(ctx, m, seconds)
		}
		if cancel(); err == nil {
			granted++
		} else if m.obeys && seconds > 0 && errors.Is(err, cluster.ErrRefused) {
			return false, fmt.Errorf("another 'cluster apply' is running. Wait for it, or for %d seconds if it was killed: %w", leaseSeconds, err)
		}
	}
	return 2*granted > len(nodes), ctx.Err()
}

// send waits for the answer even after an interrupt. An abandoned request could reach the node after the release, and block the next run.
func (l *lease) send(ctx context.Context, m *machine, seconds int) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), min(leaseRequest, l.site.Timeout))
	defer cancel()
	return m.remote.Call(ctx, manageapi.LeasePath, manageapi.Lease{Holder: l.holder, Seconds: seconds}, new(bool))
}

// release also works after an interrupt.
func (l *lease) release(ctx context.Context) {
	if l.stop != nil {
		l.stop()
		l.renewing.Wait()
		_, _ = l.request(context.WithoutCancel(ctx), 0) // a lease that stays behind expires
	}
}
