package mail_test

import (
	"bytes"
	"fmt"
	"io"
	"strings"

	"github.com/claviger/claviger/enclave/mail"
	"github.com/claviger/claviger/enclave/secret"
)

// memory is a mail.Table. In an enclave app it is a *persist.Tx, so that the order is part of the app's transaction.
type memory map[string][]byte

func (m memory) Get(key []byte) ([]byte, bool, error) { v, ok := m[string(key)]; return v, ok, nil }
func (m memory) Put(key, value []byte) error          { m[string(key)] = value; return nil }

// A message travels through a host that may read its envelope and nothing else, and is answered later.
func Example_letters() {
	try := func(err error) {
		if err != nil {
			panic(err)
		}
	}
	// The enclave has its key from the key service, for the purpose x25519. Anybody can ask for the public half.
	key, err := secret.Random(32)
	try(err)
	enclave, err := mail.NewIdentity(key)
	try(err)

	// A client writes. It keeps the last heading of each topic.
	ada, err := mail.NewRandomSender()
	try(err)
	heading := mail.NewHeading("orders")
	heading.Envelope = []byte("shop 7")
	letter, answers, err := ada.Seal(enclave.Recipient(), []byte("shop/v1"), heading, []byte("two chairs"))
	try(err)

	// The host looks where it belongs.
	_, envelope, err := mail.ReadEnvelope(bytes.NewReader(letter))
	try(err)
	fmt.Printf("the host sees %q\n", envelope)

	// The enclave takes it once.
	order, state := mail.Order{Topics: []string{"orders"}}, memory{}
	for range 2 {
		l, err := enclave.OpenLetter(bytes.NewReader(letter), []byte("shop/v1"))
		try(err)
		body, err := l.Body(1 << 20)
		try(err)
		if err := order.Accept(state, l); err != nil {
			fmt.Println(err)
			continue
		}
		fmt.Printf("%s %d: %s, from ada: %t\n", l.Topic, l.Sequence, body, l.Sender == ada.Key())
		state["to answer"] = l.ReturnAddress().Bytes()
	}

	// Much later, in a new process, it answers.
	back, err := mail.ParseReturnAddress(state["to answer"])
	try(err)
	answer, err := back.Seal(nil, 1, []byte("they are on their way"))
	try(err)
	a, err := answers.Open(bytes.NewReader(answer))
	try(err)
	text, err := a.Body(1 << 20)
	try(err)
	fmt.Printf("ada reads: %s\n", text)
	// Output:
	// the host sees "shop 7"
	// orders 1: two chairs, from ada: true
	// mail: the message was already accepted: received message 1 on "orders", expected 2
	// ada reads: they are on their way
}

// A message of any length is written and read as a stream, here through a pipe.
func ExampleSender_Write() {
	key, _ := secret.Random(32)
	enclave, _ := mail.NewIdentity(key)
	ada, _ := mail.NewRandomSender()
	in, out := io.Pipe()
	go func() {
		w, err := ada.Write(out, enclave.Recipient(), nil, mail.NewHeading("films"), mail.Fixed(1<<20))
		if err == nil {
			_, err = io.Copy(w, strings.NewReader(strings.Repeat("film ", 1_000_000)))
		}
		if err == nil {
			err = w.Close()
		}
		out.CloseWithError(err)
	}()
	l, err := enclave.OpenLetter(in, nil)
	if err != nil {
		fmt.Println(err)
		return
	}
	n, err := io.Copy(io.Discard, l)
	fmt.Println(n, err)
	// Output: 5000000 <nil>
}
