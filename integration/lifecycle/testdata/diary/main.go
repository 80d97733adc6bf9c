// Diary is the app of the year's tests. It keeps each entry three times: in its map, under App.Key, and as a sealed blob.
//
// This file also compiles with release 0.7.0.
package main

import (
	"bytes"
	"context"
	"crypto/aes"
	"crypto/cipher"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"os"
	"strings"

	"github.com/claviger/claviger/enclave/app"
	"github.com/claviger/claviger/enclave/secret"
)

type entry struct{ Text, Encrypted, Sealed []byte }

const keyName, keyPurpose = "entries", "aes-256"

// The ballast makes a rotation last.
const ballastValues, ballastSize = 128, 64 << 10

var (
	diary  *app.App
	topics = map[string]app.Topic{"write": topic(write), "read": topic(read), "fill": topic(fill)}
)

func main() {
	cluster, err := os.ReadFile("cluster.json")
	if err != nil {
		log.Fatal(err)
	}
	app.Main(app.Config{
		Name: os.Getenv("DIARY_NAME"), Policy: os.Getenv("DIARY_POLICY"), Version: os.Getenv("DIARY_VERSION"), Cluster: cluster, Topics: topics,
		Start: func(_ context.Context, a *app.App) error { diary = a; return nil },
	})
}

// topic tells the sender about errors, so that the test can show them.
func topic(handle func(ctx context.Context, tx *app.Tx, body string) (string, error)) app.Topic {
	return app.Topic{Handle: func(ctx context.Context, tx *app.Tx, l *app.Letter) error {
		answer, err := handle(ctx, tx, string(l.Body))
		if err != nil {
			answer = "error: " + err.Error()
		}
		return tx.Answer(l, []byte(answer))
	}}
}

func cipherOf(key secret.Key, err error) (cipher.AEAD, error) {
	if err != nil {
		return nil, err
	}
	defer key.Destroy()
	block, err := aes.NewCipher(key.Reveal())
	if err != nil {
		return nil, err
	}
	return cipher.NewGCMWithRandomNonce(block)
}

func put(ctx context.Context, tx *app.Tx, c cipher.AEAD, number, text string) error {
	sealed, err := diary.Seal(ctx, []byte(text), nil)
	if err != nil {
		return err
	}
	raw, err := json.Marshal(entry{[]byte(text), c.Seal(nil, nil, []byte(text), nil), sealed})
	if err != nil {
		return err
	}
	return tx.Put([]byte("entry/"+number), raw)
}

// write takes "NUMBER TEXT".
func write(ctx context.Context, tx *app.Tx, body string) (string, error) {
	c, err := cipherOf(diary.Key(ctx, keyName, keyPurpose))
	if err != nil {
		return "", err
	}
	number, text, _ := strings.Cut(body, " ")
	return "", put(ctx, tx, c, number, text)
}

// read returns all texts, if each opens in all three ways.
func read(ctx context.Context, tx *app.Tx, _ string) (string, error) {
	c, err := cipherOf(diary.Key(ctx, keyName, keyPurpose))
	if err != nil {
		return "", err
	}
	var texts []string
	for {
		raw, found, err := tx.Get(fmt.Append(nil, "entry/", len(texts)))
		if err != nil || !found {
			return strings.Join(texts, " "), errors.Join(err, checkBallast(tx))
		}
		var e entry
		if err := json.Unmarshal(raw, &e); err != nil {
			return "", err
		}
		if text, err := c.Open(nil, nil, e.Encrypted, nil); err != nil || !bytes.Equal(text, e.Text) {
			return "", fmt.Errorf("App.Key does not open %s: %v", e.Text, err)
		}
		if text, err := diary.Unseal(ctx, e.Sealed, nil); err != nil || !bytes.Equal(text, e.Text) {
			return "", fmt.Errorf("the blob of %s does not open: %v", e.Text, err)
		}
		texts = append(texts, string(e.Text))
	}
}

func ballast(i int) (key, value []byte) {
	return fmt.Append(nil, "ballast/", i), bytes.Repeat([]byte{byte(i)}, ballastSize)
}

func fill(_ context.Context, tx *app.Tx, _ string) (string, error) {
	for i := range ballastValues {
		if err := tx.Put(ballast(i)); err != nil {
			return "", err
		}
	}
	return "", nil
}

// checkBallast wants all of it, or none.
func checkBallast(tx *app.Tx) error {
	for i := range ballastValues {
		key, want := ballast(i)
		got, found, err := tx.Get(key)
		if err != nil || i == 0 && !found {
			return err
		}
		if !bytes.Equal(got, want) {
			return fmt.Errorf("%s has changed", key)
		}
	}
	return nil
}
