package claviger_test

import (
	"bytes"
	"context"
	"embed"
	"errors"
	"fmt"
	"io"
	"log"
	"strings"
	"time"

	"github.com/claviger/claviger"
)

//go:embed testdata/claviger.json
var pin embed.FS

// A program opens its keys once, at its start. The variable pin is an embed.FS with the directive "//go:embed claviger.json".
func ExampleOpen() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	keys, err := claviger.Open(ctx, pin, "orders")
	if err != nil {
		log.Fatal(err) // for a new build, this prints the command that allows it
	}
	defer keys.Close()
}

// One machine seals an order, and another opens it. In these examples, openOn stands for a call of Open on a simulated machine.
func Example() {
	ctx := context.Background()
	laptop := openOn("laptop")
	defer laptop.Close()
	blob, err := laptop.Seal(ctx, []byte("two chairs"), nil)
	if err != nil {
		log.Fatal(err)
	}

	server := openOn("server")
	defer server.Close()
	order, err := server.Unseal(ctx, blob, nil)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Printf("%s\n", order)
	// Output: two chairs
}

// Additional data keeps the host from passing one blob off as another.
func ExampleKeys_Unseal() {
	ctx := context.Background()
	keys := openOn("laptop")
	defer keys.Close()
	blob, err := keys.Seal(ctx, []byte("two chairs"), []byte("order 1"))
	if err != nil {
		log.Fatal(err)
	}

	_, err = keys.Unseal(ctx, blob, []byte("order 2"))
	if errors.Is(err, claviger.ErrDamaged) {
		fmt.Println("this is not order 2")
	}
	// Output: this is not order 2
}

func ExampleKeys_Writer() {
	ctx := context.Background()
	keys := openOn("laptop")
	defer keys.Close()

	var file bytes.Buffer
	w, err := keys.Writer(ctx, &file, nil)
	if err != nil {
		log.Fatal(err)
	}
	if _, err := io.Copy(w, strings.NewReader("a long export")); err != nil {
		log.Fatal(err)
	}
	if err := w.Close(); err != nil { // marks the blob as complete, so do not defer it
		log.Fatal(err)
	}

	r, err := keys.Reader(ctx, &file, nil)
	if err != nil {
		log.Fatal(err)
	}
	export, err := io.ReadAll(r)
	if err != nil { // the host may have cut off the end
		log.Fatal(err)
	}
	fmt.Printf("%s\n", export)
	// Output: a long export
}

func ExampleKeys_Key() {
	keys := openOn("laptop")
	defer keys.Close()

	const version = 1 // raise it after a rotation, when the data has been copied into a new database
	key, err := keys.Key(context.Background(), "database", version)
	if err != nil {
		log.Fatal(err)
	}
	// Pass the key to the database, and leave it unchanged: the library may keep the slice for as long as it is open.
	fmt.Println(len(key), "bytes")
	// Output: 32 bytes
}
