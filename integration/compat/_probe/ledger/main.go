// Command ledger uses the root package as a user's program does. A recording has a copy of this file, beside its pin.
//
//	ledger seal VERSION   writes a blob and a stream, with the version in their file names
//	ledger open VERSION   opens both, and prints them as JSON, with the key "db" of that version
package main

import (
	"bytes"
	"context"
	"crypto/sha256"
	"embed"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"strconv"
	"time"

	"github.com/claviger/claviger"
)

//go:embed claviger.json
var pin embed.FS

var additionalData = []byte("row 7")

func main() {
	if err := run(os.Args[1], os.Args[2]); err != nil {
		log.Fatal(err)
	}
}

func run(verb, version string) error {
	ctx, cancel := context.WithTimeout(context.Background(), 90*time.Second)
	defer cancel()
	keys, err := claviger.Open(ctx, pin, "ledger")
	if err != nil {
		return err
	}
	defer keys.Close()
	if verb == "seal" {
		return errors.Join(sealBlob(ctx, keys, version), sealStream(ctx, keys, version))
	}
	text, blobErr := unsealBlob(ctx, keys, version)
	hash, streamErr := hashStream(ctx, keys, version)
	key, keyErr := fetchKey(ctx, keys, version)
	if err := errors.Join(blobErr, streamErr, keyErr); err != nil {
		return err
	}
	return json.NewEncoder(os.Stdout).Encode(map[string]any{"blob": string(text), "stream_sha256": hash, "key": key})
}

func sealBlob(ctx context.Context, keys *claviger.Keys, version string) error {
	blob, err := keys.Seal(ctx, []byte("sealed with version "+version), additionalData)
	if err != nil {
		return err
	}
	return os.WriteFile(version+".blob", blob, 0o600)
}

func unsealBlob(ctx context.Context, keys *claviger.Keys, version string) ([]byte, error) {
	blob, err := os.ReadFile(version + ".blob")
	if err != nil {
		return nil, err
	}
	if _, err := keys.Unseal(ctx, blob, nil); !errors.Is(err, claviger.ErrDamaged) {
		return nil, fmt.Errorf("unsealing without the additional data: got the error %v, want ErrDamaged", err)
	}
	return keys.Unseal(ctx, blob, additionalData)
}

func sealStream(ctx context.Context, keys *claviger.Keys, version string) error {
	const size = 65 << 10 // more than one chunk
	var sealed bytes.Buffer
	w, err := keys.Writer(ctx, &sealed, additionalData)
	if err != nil {
		return err
	}
	if _, err := w.Write(bytes.Repeat([]byte(version), size)); err != nil {
		return err
	}
	if err := w.Close(); err != nil {
		return err
	}
	return os.WriteFile(version+".stream", sealed.Bytes(), 0o600)
}

func hashStream(ctx context.Context, keys *claviger.Keys, version string) ([]byte, error) {
	file, err := os.Open(version + ".stream")
	if err != nil {
		return nil, err
	}
	defer file.Close()
	r, err := keys.Reader(ctx, file, additionalData)
	if err != nil {
		return nil, err
	}
	hash := sha256.New()
	if _, err := io.Copy(hash, r); err != nil {
		return nil, fmt.Errorf("%s: %w", file.Name(), err)
	}
	return hash.Sum(nil), nil
}

func fetchKey(ctx context.Context, keys *claviger.Keys, version string) ([]byte, error) {
	number, err := strconv.ParseUint(version, 10, 64)
	if err != nil {
		return nil, err
	}
	return keys.Key(ctx, "db", number)
}
