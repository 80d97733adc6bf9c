package webhost_test

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/attested"
	"github.com/claviger/claviger/enclave/mail"
	"github.com/claviger/claviger/enclave/mailbox"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/enclave/webhost"
	"github.com/claviger/claviger/enclave/webhost/client"
	"github.com/claviger/claviger/policy"
)

// newShopHandler returns an enclave app that counts each customer's orders. Its keys come from the key service, and collateral from a
// pcs.Source.
func newShopHandler(ctx context.Context, tee enclave.TEE, collateral func(context.Context, []byte) (*attest.Collateral, error), dir string, letters, data secret.Key) (http.Handler, error) {
	identity, err := mail.NewIdentity(letters)
	if err != nil {
		return nil, err
	}
	store, err := persist.Create(ctx, persist.Options{Files: persist.Dir(dir), Name: "shop", Key: data, NoFreshnessUnsafe: true})
	if err != nil {
		return nil, err
	}
	box, err := mailbox.New(mailbox.Config{Identity: identity, Store: store, Topics: map[string]mailbox.Topic{"orders": {Handle: handleOrder}}})
	if err != nil {
		return nil, err
	}
	to := identity.Recipient()
	source, err := attested.NewSource(attested.Config{Quote: tee.Quote, Collateral: collateral, KeyType: to.Suite().String(), PublicKey: to.Bytes()})
	if err != nil {
		return nil, err
	}
	return webhost.New(webhost.Config{Attestation: source, Mailbox: box, Origins: []string{"https://shop.example.org"}})
}

// handleOrder runs in the transaction that takes the message: the order is counted once, and answered.
func handleOrder(_ context.Context, tx *mailbox.Tx, l *mailbox.Letter) error {
	if len(l.Body) == 0 {
		return &mailbox.Refusal{Text: "say what you want"}
	}
	key := append([]byte("orders/"), l.Sender.Bytes()...)
	count, _, err := tx.Get(key)
	if err != nil {
		return err
	}
	count = append(count, 'I')
	if err := tx.Put(key, count); err != nil {
		return err
	}
	return tx.Answer(l, fmt.Appendf(nil, "%s: order %s", l.Body, count))
}

// An enclave app behind a web server, and a client that trusts its code alone.
func Example() {
	try := func(err error) {
		if err != nil {
			panic(err)
		}
	}
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "shop")
	try(err)
	defer os.RemoveAll(dir)

	// A simulated machine stands for the hardware, random keys for those of the key service.
	world := sim.NewWorld([32]byte{1}, time.Now)
	machine, err := world.Machine("cloud")
	try(err)
	tee, err := machine.Launch(sim.App("shop"))
	try(err)
	letters, err := secret.Random(32)
	try(err)
	data, err := secret.Random(32)
	try(err)
	app, err := newShopHandler(ctx, tee, world.Collateral, dir, letters, data)
	try(err)
	mux := http.NewServeMux()
	mux.Handle("/enclave/", app)
	server := httptest.NewServer(mux)
	defer server.Close()

	// The client pins the app's code and the root of trust, which for hardware is attest.IntelRoot().
	verifier, err := attest.NewVerifier(attest.Config{Root: world.Root()})
	try(err)
	pinned, err := policy.ParseConstraint(sim.App("shop").Constraint())
	try(err)
	ada, err := client.New(client.Config{Host: &client.HTTP{URL: server.URL + "/enclave"}, Verifier: verifier, Constraint: pinned})
	try(err)
	for _, wish := range []string{"two chairs", "a table", ""} {
		answer, err := ada.Call(ctx, "orders", []byte(wish))
		if err != nil {
			fmt.Println(err)
			continue
		}
		fmt.Printf("%s\n", answer)
	}
	// Output:
	// two chairs: order I
	// a table: order II
	// the enclave refused the message (refused): say what you want
}
