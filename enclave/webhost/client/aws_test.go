package client_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/attested"
	"github.com/claviger/claviger/enclave/mail"
	"github.com/claviger/claviger/enclave/mailbox"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/enclave/webhost/client"
	"github.com/claviger/claviger/policy"
)

// provingCourier is an in-process transport that also serves attestations.
type provingCourier struct {
	flakyTransport
	source *attested.Source
}

func (c *provingCourier) Attestation(ctx context.Context, challenge []byte) ([]byte, error) {
	return c.source.Challenged(ctx, challenge)
}

// One client makes calls for 26 hours, and never relies on expired evidence. It can still read a response from the first
// minute.
func TestDayWithAnEnclaveOnAWS(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		time.Sleep(time.Until(now))
		w := &world{t: t, sim: sim.NewWorld([32]byte{1}, time.Now), image: sim.Image{Kind: enclave.Nitro, Name: "shop"}, files: persisttest.NewFiles()}
		w.key = mustGet[secret.Key](t)(secret.Random(32))
		id, ada := mustGet[*mail.Identity](t)(mail.NewIdentity(w.key)), mustGet[*mail.Sender](t)(mail.NewRandomSender())
		store := mustGet[*persist.Map](t)(persist.Create(t.Context(), w.storeOptions()))
		defer store.Close()
		box := mustGet[*mailbox.Box](t)(mailbox.New(mailbox.Config{Identity: id, Store: store, Topics: map[string]mailbox.Topic{
			"echo": {Handle: func(_ context.Context, tx *mailbox.Tx, l *mailbox.Letter) error { return tx.Answer(l, l.Body) }},
		}}))
		defer box.Close()
		u := &user{Client: mustGet[*client.Client](t)(client.New(client.Config{
			Host: &provingCourier{flakyTransport{box: box}, w.newSource(w.launchEnclave(w.image), id)}, Sender: ada, Save: func([]byte) error { return nil },
			Verifier:   mustGet[*attest.Verifier](t)(attest.NewVerifier(attest.Config{Root: w.sim.Root()})),
			Constraint: mustGet[policy.Constraint](t)(policy.ParseConstraint(w.image.Constraint())),
		}))}
		w.checkEcho(u, "first")
		if err := box.Update(t.Context(), func(tx *mailbox.Tx) error { return tx.Post(ada.Key(), "news", []byte("early")) }); err != nil {
			t.Fatal(err)
		}
		for range 26 * 2 {
			time.Sleep(30 * time.Minute)
			w.checkEcho(u, "again")
			if end := mustGet[*attested.Proof](t)(u.Connect(t.Context())).Verified.Claims().Nitro.NotAfter; !end.After(time.Now()) {
				t.Fatalf("at %s the client relies on evidence that has ended at %s", time.Now(), end)
			}
		}
		if post := mustGet[*client.Post](t)(u.Next(t.Context())); string(post.Body) != "early" {
			t.Errorf("the post is %q", post.Body)
		}
		time.Sleep(time.Second) // the device's last pause
	})
}
