package sqlite_test

import (
	"context"
	"fmt"
	"log"
	"os"

	"github.com/claviger/claviger/enclave/files"
	"github.com/claviger/claviger/enclave/files/sqlite"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/secret"
)

func Example() {
	dir, err := os.MkdirTemp("", "")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)
	if err := recordOrders(context.Background(), dir); err != nil {
		log.Fatal(err)
	}
	// Output: 2 orders over 42 pieces
}

func recordOrders(ctx context.Context, dir string) error {
	key, err := secret.Random(32) // in an enclave it comes from the key service
	if err != nil {
		return err
	}
	m, err := persist.Create(ctx, persist.Options{Files: persist.Dir(dir), Name: "app", Key: key, NoFreshnessUnsafe: true})
	if err != nil {
		return err
	}
	defer m.Close()
	fsys, err := files.Open(ctx, m, files.Options{})
	if err != nil {
		return err
	}
	defer fsys.Close()
	db, err := sqlite.Open(fsys, "orders.db", sqlite.Options{})
	if err != nil {
		return err
	}
	defer db.Close()

	if _, err := db.ExecContext(ctx, "CREATE TABLE orders(id INTEGER PRIMARY KEY, pieces INT)"); err != nil {
		return err
	}
	if _, err := db.ExecContext(ctx, "INSERT INTO orders(pieces) VALUES (?), (?)", 2, 40); err != nil {
		return err
	}
	var count, pieces int
	if err := db.QueryRowContext(ctx, "SELECT count(*), sum(pieces) FROM orders").Scan(&count, &pieces); err != nil {
		return err
	}
	fmt.Printf("%d orders over %d pieces\n", count, pieces)
	return nil
}
