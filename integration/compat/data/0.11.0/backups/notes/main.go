// The app notes keeps a note for each of its clients. Nobody else reads it: no other client, and not the owner of the machine.
package main

import (
	"context"
	_ "embed"

	"github.com/claviger/claviger/enclave/app"
)

//go:embed cluster.json
var cluster []byte

var config = app.Config{
	Name:    "notes",
	Cluster: cluster,
	Policy:  "POLICY:8e0b0a2cbce05e44a7846509f546245218a3e3d2497e6c74950a65c9d7bece1e", // builds that this policy allows can read the data
	Topics:  map[string]app.Topic{"write": {Handle: write}, "read": {Handle: read}},
}

func main() { app.Main(config) }

// write stores the message as its sender's note. Each message is handled atomically, and at most once.
func write(_ context.Context, tx *app.Tx, l *app.Letter) error {
	if err := tx.Put(noteOf(l), l.Body); err != nil {
		return err
	}
	return tx.Answer(l, []byte("kept"))
}

// read answers with the sender's note.
func read(_ context.Context, tx *app.Tx, l *app.Letter) error {
	note, found, err := tx.Get(noteOf(l))
	if err != nil {
		return err
	}
	if !found {
		return &app.Refusal{Text: "there is no note of yours; write one first"}
	}
	return tx.Answer(l, note)
}

func noteOf(l *app.Letter) []byte { return append([]byte("note/"), l.Sender.Bytes()...) }
