package claviger_test

import (
	"bytes"
	"context"
	"crypto/hkdf"
	"crypto/hmac"
	"crypto/sha256"
	"embed"
	"errors"
	"fmt"
	"io"
	"log"
	"strings"
	"time"

	"filippo.io/age"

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

// Give a database its key from a policy of its own. Its version then stays enabled when the approvers disable that of the blobs.
func ExampleKeys_Key_database() {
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

// The tenant belongs into the additional data of a blob. If a library needs a raw key for each tenant, derive it from one key.
func ExampleKeys_Key_tenants() {
	ctx := context.Background()
	keys := openOn("laptop")
	defer keys.Close()

	blob, err := keys.Seal(ctx, []byte("two chairs"), []byte("tenant 7, order 1"))
	if err != nil {
		log.Fatal(err)
	}
	_, err = keys.Unseal(ctx, blob, []byte("tenant 8, order 1"))
	fmt.Println("opens for another tenant:", err == nil)

	allTenants, err := keys.Key(ctx, "tenants", 1)
	if err != nil {
		log.Fatal(err)
	}
	tenantKey, err := hkdf.Expand(sha256.New, allTenants, "tenant 7", 32)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(len(tenantKey), "bytes")
	// Output:
	// opens for another tenant: false
	// 32 bytes
}

// Two blobs of one value differ. To find a row by a sealed value, store an HMAC of that value beside it. The host then sees which
// rows have the same value, and which one a lookup finds.
func ExampleKeys_Key_lookups() {
	ctx := context.Background()
	keys := openOn("laptop")
	defer keys.Close()
	indexKey, err := keys.Key(ctx, "email-index", 1)
	if err != nil {
		log.Fatal(err)
	}
	indexOf := func(email string) []byte {
		mac := hmac.New(sha256.New, indexKey)
		mac.Write([]byte(email))
		return mac.Sum(nil)
	}

	table := map[string][]byte{}
	index := indexOf("ada@example.org")
	table[string(index)], err = keys.Seal(ctx, []byte("two chairs"), index) // so the host cannot answer with another row
	if err != nil {
		log.Fatal(err)
	}

	wanted := indexOf("ada@example.org")
	order, err := keys.Unseal(ctx, table[string(wanted)], wanted)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Printf("%s\n", order)
	// Output: two chairs
}

// sealAgain returns a blob with the newest key version, or nil if blob has that version already.
func sealAgain(ctx context.Context, keys *claviger.Keys, blob, additionalData []byte) ([]byte, error) {
	outdated, err := keys.Outdated(ctx, blob)
	if err != nil || !outdated {
		return nil, err
	}
	plaintext, err := keys.Unseal(ctx, blob, additionalData)
	if err != nil {
		return nil, err
	}
	return keys.Seal(ctx, plaintext, additionalData)
}

// A job finishes a rotation. It repeats its pass until nothing is left, and the approvers then disable the old version.
func ExampleKeys_Outdated() {
	ctx := context.Background()
	keys := openOn("laptop")
	defer keys.Close()
	rows := map[string][]byte{}
	for _, id := range []string{"order 1", "order 2"} {
		blob, err := keys.Seal(ctx, []byte("two chairs"), []byte(id))
		if err != nil {
			log.Fatal(err)
		}
		rows[id] = blob
	}

	rotateKeys() // claviger key rotate

	for changed := -1; changed != 0; {
		changed = 0
		for id, blob := range rows {
			fresh, err := sealAgain(ctx, keys, blob, []byte(id))
			if err != nil {
				log.Fatal(err)
			}
			if fresh != nil {
				rows[id] = fresh // in a database, update the row only if it still has the old blob
				changed++
			}
		}
		fmt.Println("sealed again:", changed)
	}
	// Output:
	// sealed again: 2
	// sealed again: 0
}

// An outsider encrypts a file with plain age, and needs nothing of Claviger.
func ExampleKeys_Identity() {
	recipient, err := age.ParseX25519Recipient(printRecipient("inbox", 1)) // claviger key public … --name inbox --key-version 1 --age
	if err != nil {
		log.Fatal(err)
	}
	var file bytes.Buffer
	w, err := age.Encrypt(&file, recipient) // age -r age1… <order.txt >order.age
	if err != nil {
		log.Fatal(err)
	}
	if _, err := io.WriteString(w, "two chairs"); err != nil {
		log.Fatal(err)
	}
	if err := w.Close(); err != nil {
		log.Fatal(err)
	}

	keys := openOn("server")
	defer keys.Close()
	identity, err := keys.Identity(context.Background(), "inbox", 1)
	if err != nil {
		log.Fatal(err)
	}
	r, err := age.Decrypt(&file, identity)
	if err != nil {
		log.Fatal(err)
	}
	order, err := io.ReadAll(r)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Printf("%s\n", order)
	// Output: two chairs
}

func ExampleKeys_Ready() {
	keys := openOn("server")
	defer keys.Close()
	switch err := keys.Ready(); {
	case err == nil:
		fmt.Println("serving")
	case errors.Is(err, claviger.ErrDenied):
		fmt.Println("not serving:", err)
	default:
		fmt.Println("serving only reads:", err)
	}
	// Output: serving
}
