package client_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/mail"
	"github.com/claviger/claviger/enclave/mailbox"
	"github.com/claviger/claviger/enclave/mailbox/wire"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/enclave/webhost/client"
)

// keeper is a host that keeps the last letter.
type keeper struct {
	*courier
	letter []byte
}

func (k *keeper) Deliver(ctx context.Context, letter io.Reader) (_ io.ReadCloser, err error) {
	if k.letter, err = io.ReadAll(letter); err != nil {
		return nil, err
	}
	return k.courier.Deliver(ctx, bytes.NewReader(k.letter))
}

// TestHostKeepsALetterUntilThereIsRoom: an app that is full cannot note that it has refused the letter of a new sender. So the host can deliver it
// when there is room, and the sender is not told that nothing has happened. The times are those of a bubble.
func TestHostKeepsALetterUntilThereIsRoom(t *testing.T) {
	t.Parallel()
	for name, replayed := range map[string]bool{"the host delivers it later": true, "the client gives it up": false} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				id := must[*mail.Identity](t)(mail.NewIdentity(must[secret.Key](t)(secret.Random(32))))
				options := persist.Options{Files: persisttest.NewFiles(), Name: "a", Key: must[secret.Key](t)(secret.Random(32)), NoFreshnessUnsafe: true}
				acted := 0
				host := &keeper{courier: &courier{box: must[*mailbox.Box](t)(mailbox.New(mailbox.Config{
					Identity: id, Store: must[*persist.Map](t)(persist.Create(t.Context(), options)), Limits: mailbox.Limits{Remembered: 1},
					Topics: map[string]mailbox.Topic{"orders": {Handle: func(context.Context, *mailbox.Tx, *mailbox.Letter) error { acted++; return nil }}},
				}))}}
				user := func() *client.Client {
					return must[*client.Client](t)(client.New(client.Config{Host: host, Recipient: id.Recipient()}))
				}
				if _, err := user().Send(t.Context(), "orders", nil); err != nil {
					t.Fatal(err)
				}
				time.Sleep(7 * 24 * time.Hour)
				ada := user()
				if _, err := ada.Send(t.Context(), "orders", nil); !isRefused(err, wire.Full) || !errors.Is(err, client.ErrUnknown) || !errors.Is(err, client.ErrBusy) {
					t.Errorf("no room: %v", err)
				}
				kept := host.letter
				time.Sleep(24 * time.Hour) // makes room
				deliver := func() {
					answer, err := host.courier.Deliver(t.Context(), bytes.NewReader(kept))
					if err == nil {
						_, err = io.Copy(io.Discard, answer)
					}
					if err != nil {
						t.Error(err)
					}
				}
				if replayed {
					deliver()
				}
				if taken, err := ada.Taken(t.Context(), "orders"); taken != replayed || err != nil {
					t.Errorf("taken: %t, %v", taken, err)
				}
				deliver()
				if _, err := ada.Send(t.Context(), "orders", nil); err != nil {
					t.Error(err)
				}
				if want := map[bool]int{false: 2, true: 3}[replayed]; acted != want {
					t.Errorf("%d letters have acted, want %d", acted, want)
				}
			})
		})
	}
}
