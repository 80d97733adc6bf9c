package apptest

import (
	"context"
	"errors"
	"io"
	"sync"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/enclave/mail"
	"github.com/claviger/claviger/enclave/seal"
	"github.com/claviger/claviger/enclave/webhost/client"
	"github.com/claviger/claviger/policy"
)

// Client returns a new client for the app at its current address. The client trusts the builds that the app's policy allows.
// Without a policy, it trusts exactly this build, or with Config.SealToSigner all builds of the same signer and product.
func (r *Running) Client() *client.Client {
	r.site.t.Helper()
	return r.ClientAt(&client.HTTP{URL: r.App.URL + "/enclave"})
}

// ClientAt is like Client, but reaches the app through the given host, such as a Door.
func (r *Running) ClientAt(host client.Host) *client.Client {
	r.site.t.Helper()
	cfg := client.Config{Host: host}
	err := r.configureTrust(&cfg)
	if err != nil {
		r.site.t.Fatal(err)
	}
	c, err := client.New(cfg)
	if err != nil {
		r.site.t.Fatal(err)
	}
	return c
}

// configureTrust sets how the client authenticates the app.
func (r *Running) configureTrust(cfg *client.Config) error {
	ctx := r.site.t.Context()
	constraint, err := policy.ParseConstraint(r.App.Policy)
	if err != nil {
		return err
	}

	// Under a policy, the cluster checks the builds and signs the app's public key, so the client needs no evidence.
	if _, governed := constraint.Governed(); governed {
		cfg.AskKey = r.fetchMailKey
		cfg.Recipient, err = r.fetchMailKey(ctx)
		return err
	}

	cfg.Verifier, err = attest.NewVerifier(attest.Config{Root: r.site.world.Root()})
	if err != nil {
		return err
	}
	if r.sealsToSigner {
		cfg.Constraint = constraint
		return nil
	}
	thisBuild, err := seal.Unique(ctx, r.App.TEE)
	if err != nil {
		return err
	}
	cfg.Constraint, err = policy.ParseConstraint(thisBuild[0])
	if len(cfg.Constraint.Weaknesses()) > 0 { // on TDX, it lacks RTMR0, and clients refuse that
		cfg.Constraint = constraint
	}
	return err
}

// fetchMailKey asks the cluster for the public key to which clients encrypt their messages to the app.
func (r *Running) fetchMailKey(ctx context.Context) (*mail.Recipient, error) {
	cl, err := r.site.kds.Client(nil)
	if err != nil {
		return nil, err
	}
	defer cl.Close()
	key, err := cl.PublicKey(ctx, client.KeyRequest(r.appName, r.App.Policy))
	if err != nil {
		return nil, err
	}
	return mail.ParseRecipient(key.PublicKey)
}

// Door gives clients one fixed address while the app moves between machines. It simulates a proxy that the host controls.
type Door struct {
	mu            sync.Mutex
	targets       []*client.HTTP // in round-robin order; the first gets the next request
	hasTargets    chan struct{}  // closed while there are targets
	answersToLose int
}

// NewDoor returns a Door that forwards requests to an app. If to is nil, requests wait until Lead or Balance names an app.
func NewDoor(to *Running) *Door {
	d := &Door{hasTargets: make(chan struct{})}
	d.Lead(to)
	return d
}

// Lead forwards all later requests to an app. If to is nil, the requests wait.
func (d *Door) Lead(to *Running) {
	if to == nil {
		d.Balance()
	} else {
		d.Balance(to)
	}
}

// Balance distributes later requests in round-robin order over several instances of an app that share their data.
func (d *Door) Balance(instances ...*Running) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if len(d.targets) > 0 && len(instances) == 0 {
		d.hasTargets = make(chan struct{})
	} else if len(d.targets) == 0 && len(instances) > 0 {
		close(d.hasTargets)
	}
	d.targets = nil
	for _, r := range instances {
		d.targets = append(d.targets, &client.HTTP{URL: r.App.URL + "/enclave"})
	}
}

// LoseAnswers makes the Door deliver the next n mail messages, but drop the responses to them.
func (d *Door) LoseAnswers(n int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.answersToLose = n
}

// awaitNextTarget returns the instance that gets the next request. It waits while there is none.
func (d *Door) awaitNextTarget(ctx context.Context) (*client.HTTP, error) {
	for {
		d.mu.Lock()
		hasTargets := d.hasTargets
		if len(d.targets) > 0 {
			to := d.targets[0]
			d.targets = append(d.targets[1:], to)
			d.mu.Unlock()
			return to, nil
		}
		d.mu.Unlock()
		select {
		case <-hasTargets:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// Attestation implements client.Host.
func (d *Door) Attestation(ctx context.Context, challenge []byte) ([]byte, error) {
	to, err := d.awaitNextTarget(ctx)
	if err != nil {
		return nil, err
	}
	return to.Attestation(ctx, challenge)
}

var errAnswerLost = errors.New("apptest: the response was lost")

// Deliver implements client.Host.
func (d *Door) Deliver(ctx context.Context, letter io.Reader) (io.ReadCloser, error) {
	to, err := d.awaitNextTarget(ctx)
	if err != nil {
		return nil, err
	}
	answer, err := to.Deliver(ctx, letter)
	d.mu.Lock()
	defer d.mu.Unlock()
	if err != nil || d.answersToLose == 0 {
		return answer, err
	}
	d.answersToLose--
	_, err = io.Copy(io.Discard, answer)
	return nil, errors.Join(errAnswerLost, err, answer.Close())
}

// Poll implements client.Host.
func (d *Door) Poll(ctx context.Context, letter io.Reader) (io.ReadCloser, error) {
	to, err := d.awaitNextTarget(ctx)
	if err != nil {
		return nil, err
	}
	return to.Poll(ctx, letter)
}
