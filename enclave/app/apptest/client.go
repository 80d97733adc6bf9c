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

// Client returns a new client of the app at its current address. The client trusts the builds that the app's policy admits. Without a policy,
// it trusts exactly this build, or with Config.SealToSigner all builds of its signer and product.
func (r *Running) Client() *client.Client {
	r.site.t.Helper()
	return r.ClientAt(&client.HTTP{URL: r.App.URL + "/enclave"})
}

// ClientAt is like Client, but reaches the app by another way, such as a Door.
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

func (r *Running) configureTrust(cfg *client.Config) error {
	ctx := r.site.t.Context()
	bound, err := policy.ParseConstraint(r.App.Policy)
	if err != nil {
		return err
	}
	if _, governed := bound.Governed(); governed { // the cluster checks the builds, and signs the app's public key
		cfg.AskKey = r.fetchLetterKey
		cfg.Recipient, err = r.fetchLetterKey(ctx)
		return err
	}
	if cfg.Verifier, err = attest.NewVerifier(attest.Config{Root: r.site.world.Root()}); err != nil {
		return err
	}
	if r.sealsToSigner {
		cfg.Constraint = bound
		return nil
	}
	own, err := seal.Unique(ctx, r.App.TEE)
	if err != nil {
		return err
	}
	cfg.Constraint, err = policy.ParseConstraint(own[0])
	return err
}

func (r *Running) fetchLetterKey(ctx context.Context) (*mail.Recipient, error) {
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

// Door gives clients one fixed address, while the app moves between machines. It stands for a proxy that the host controls.
type Door struct {
	mu            sync.Mutex
	targets       []*client.HTTP // used in turn
	hasTargets    chan struct{}  // closed while there are targets
	answersToLose int
}

// NewDoor returns a door to an app. With nil, requests wait until the door leads to an app.
func NewDoor(to *Running) *Door {
	d := &Door{hasTargets: make(chan struct{})}
	d.Lead(to)
	return d
}

// Lead sends all later requests to an app. With nil, the requests wait.
func (d *Door) Lead(to *Running) {
	if to == nil {
		d.Balance()
	} else {
		d.Balance(to)
	}
}

// Balance sends requests in turn to several instances of an app that share their data.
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

// LoseAnswers delivers the next n letters, but drops their answers.
func (d *Door) LoseAnswers(n int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.answersToLose = n
}

func (d *Door) awaitNextTarget(ctx context.Context) (*client.HTTP, error) {
	for {
		d.mu.Lock()
		opened := d.hasTargets
		if len(d.targets) > 0 {
			to := d.targets[0]
			d.targets = append(d.targets[1:], to)
			d.mu.Unlock()
			return to, nil
		}
		d.mu.Unlock()
		select {
		case <-opened:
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
