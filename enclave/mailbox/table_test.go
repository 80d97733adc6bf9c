package mailbox_test

import (
	"bytes"
	"errors"
	"io"
	"testing"

	"github.com/claviger/claviger/enclave/mailbox"
	"github.com/claviger/claviger/enclave/mailbox/wire"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
)

// A message whose commit has an unknown outcome gets no reply. When the sender retries, it is not applied again.
func TestUnknownOutcome(t *testing.T) {
	t.Parallel()
	o := newTestApp(t, nil)
	o.Box.Close()
	register := new(persisttest.Register)
	var err error
	o.store, err = persist.Create(t.Context(), persist.Options{Table: new(persisttest.Table), Name: "app", Key: o.key, Register: register})
	if err != nil {
		t.Fatal(err)
	}
	defer o.store.Close()
	o.openBox()
	ada := o.newSender()
	h := ada.nextHeading("echo")
	register.Lose(2)
	letter, _ := ada.sealMessage(h, wire.LetterInfo, ada.encodeFront()+"one")
	if err := o.Deliver(t.Context(), bytes.NewReader(letter), io.Discard); !errors.Is(err, mailbox.ErrUnavailable) {
		t.Errorf("a message that may have been taken: %v", err)
	}
	if reply := ada.deliverMessage(h, "one"); reply.Code != wire.Duplicate {
		t.Errorf("delivered again: %s, %s; it was taken", reply.Code, reply.Detail)
	}
}
