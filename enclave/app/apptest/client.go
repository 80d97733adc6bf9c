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

// Client returns a new client of the app where it runs now. It trusts whom the app's data is bound to: the builds that a policy lets
// in, or this very build.
func (r *Running) Client() *client.Client {
	r.site.t.Helper()
	return r.ClientAt(&client.HTTP{URL: r.App.URL + "/enclave"})
}

// ClientAt is Client for another way to the app, such as a Door.
func (r *Running) ClientAt(host client.Host) *client.Client {
	r.site.t.Helper()
	cfg := client.Config{Host: host}
	err := r.trust(&cfg)
	if err != nil {
		r.site.t.Fatal(err)
	}
	c, err := client.New(cfg)
	if err != nil {
		r.site.t.Fatal(err)
	}
	return c
}

func (r *Running) trust(cfg *client.Config) error {
	ctx := r.site.t.Context()
	bound, err := policy.ParseConstraint(r.App.Policy)
	if err != nil {
		return err
	}
	if _, governed := bound.Governed(); governed { // the cluster knows who that is, and signs for the app's key
		cfg.AskKey = r.askKey
		cfg.Recipient, err = r.askKey(ctx)
		return err
	}
	if cfg.Verifier, err = attest.NewVerifier(attest.Config{Root: r.site.world.Root()}); err != nil {
		return err
	}
	own, err := seal.Unique(ctx, r.App.TEE)
	if err != nil {
		return err
	}
	cfg.Constraint, err = policy.ParseConstraint(own[0])
	return err
}

func (r *Running) askKey(ctx context.Context) (*mail.Recipient, error) {
	cl, err := r.site.kds.Client(nil)
	if err != nil {
		return nil, err
	}
	defer cl.Close()
	key, err := cl.PublicKey(ctx, client.KeyRequest(r.name, r.App.Policy))
	if err != nil {
		return nil, err
	}
	return mail.ParseRecipient(key.PublicKey)
}

// Door is the address that clients know, while the app moves behind it. It is in the hands of a host, too.
type Door struct {
	mu     sync.Mutex
	to     []*client.HTTP // in turn; none: nowhere
	opened chan struct{}  // closed when it leads somewhere
	lose   int            // answers
}

// NewDoor returns a door to an app, or to nowhere yet: who comes then waits.
func NewDoor(to *Running) *Door {
	d := &Door{opened: make(chan struct{})}
	d.Lead(to)
	return d
}

// Lead has the door lead to an app, or to nowhere.
func (d *Door) Lead(to *Running) {
	if to == nil {
		d.Balance()
	} else {
		d.Balance(to)
	}
}

// Balance has the door lead to several instances of an app that share their data: each request goes to another one.
func (d *Door) Balance(instances ...*Running) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if len(d.to) > 0 && len(instances) == 0 {
		d.opened = make(chan struct{})
	} else if len(d.to) == 0 && len(instances) > 0 {
		close(d.opened)
	}
	d.to = nil
	for _, r := range instances {
		d.to = append(d.to, &client.HTTP{URL: r.App.URL + "/enclave"})
	}
}

// LoseAnswers lets the next n letters arrive, and loses the answers to them.
func (d *Door) LoseAnswers(n int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.lose = n
}

func (d *Door) enter(ctx context.Context) (*client.HTTP, error) {
	for {
		d.mu.Lock()
		opened := d.opened
		if len(d.to) > 0 {
			to := d.to[0]
			d.to = append(d.to[1:], to)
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
	to, err := d.enter(ctx)
	if err != nil {
		return nil, err
	}
	return to.Attestation(ctx, challenge)
}

var errLost = errors.New("apptest: the answer was lost")

// Deliver implements client.Host.
func (d *Door) Deliver(ctx context.Context, letter io.Reader) (io.ReadCloser, error) {
	to, err := d.enter(ctx)
	if err != nil {
		return nil, err
	}
	answer, err := to.Deliver(ctx, letter)
	d.mu.Lock()
	defer d.mu.Unlock()
	if err != nil || d.lose == 0 {
		return answer, err
	}
	d.lose--
	_, err = io.Copy(io.Discard, answer)
	return nil, errors.Join(errLost, err, answer.Close())
}

// Poll implements client.Host.
func (d *Door) Poll(ctx context.Context, letter io.Reader) (io.ReadCloser, error) {
	to, err := d.enter(ctx)
	if err != nil {
		return nil, err
	}
	return to.Poll(ctx, letter)
}
