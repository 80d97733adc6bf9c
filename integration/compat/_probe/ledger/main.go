// Command ledger uses the root package as a user's program does. A recording has a copy of this file, beside its pin.
//
//	ledger seal VERSION   writes a blob and a stream, with the version in their file names
//	ledger open VERSION   opens both, the agent's blob and an age file, and prints them as JSON, with the key "db" of that version
//	ledger token AUDIENCE CHALLENGE DATA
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

	"filippo.io/age"

	"github.com/claviger/claviger"
)

//go:embed claviger.json
var pin embed.FS

var additionalData = []byte("row 7")

func main() {
	if err := run(os.Args[1], os.Args[2:]); err != nil {
		log.Fatal(err)
	}
}

func run(verb string, args []string) error {
	ctx, cancel := context.WithTimeout(context.Background(), 90*time.Second)
	defer cancel()
	keys, err := claviger.Open(ctx, pin, "ledger")
	if err != nil {
		return err
	}
	defer keys.Close()
	switch verb {
	case "seal":
		return errors.Join(sealBlob(ctx, keys, args[0]), sealStream(ctx, keys, args[0]))
	case "token":
		token, err := keys.Token(ctx, args[0], args[1], []byte(args[2]))
		fmt.Print(token)
		return err
	}
	return printVersion(ctx, keys, args[0])
}

func printVersion(ctx context.Context, keys *claviger.Keys, version string) error {
	text, blobErr := unsealBlob(ctx, keys, version+".blob")
	agentText, agentErr := unsealBlob(ctx, keys, version+".agent-blob")
	outdated, outdatedErr := isOutdated(ctx, keys, version+".blob")
	ageText, ageErr := decryptAgeFile(ctx, keys, version)
	hash, streamErr := hashStream(ctx, keys, version)
	key, keyErr := fetchKey(ctx, keys, version)
	if err := errors.Join(blobErr, agentErr, outdatedErr, ageErr, streamErr, keyErr, keys.Ready()); err != nil {
		return err
	}
	return json.NewEncoder(os.Stdout).Encode(map[string]any{
		"blob":          string(text),
		"agent_blob":    string(agentText),
		"outdated":      outdated,
		"age_file":      string(ageText),
		"stream_sha256": hash,
		"key":           key,
	})
}

func sealBlob(ctx context.Context, keys *claviger.Keys, version string) error {
	blob, err := keys.Seal(ctx, []byte("sealed with version "+version), additionalData)
	if err != nil {
		return err
	}
	return os.WriteFile(version+".blob", blob, 0o600)
}

func unsealBlob(ctx context.Context, keys *claviger.Keys, file string) ([]byte, error) {
	blob, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	if _, err := keys.Unseal(ctx, blob, nil); !errors.Is(err, claviger.ErrDamaged) {
		return nil, fmt.Errorf("unsealing without the additional data: got the error %v, want ErrDamaged", err)
	}
	return keys.Unseal(ctx, blob, additionalData)
}

func isOutdated(ctx context.Context, keys *claviger.Keys, file string) (bool, error) {
	blob, err := os.ReadFile(file)
	if err != nil {
		return false, err
	}
	return keys.Outdated(ctx, blob)
}

func decryptAgeFile(ctx context.Context, keys *claviger.Keys, version string) ([]byte, error) {
	number, err := strconv.ParseUint(version, 10, 64)
	if err != nil {
		return nil, err
	}
	identity, err := keys.Identity(ctx, "inbox", number)
	if err != nil {
		return nil, err
	}
	encrypted, err := os.ReadFile(version + ".age")
	if err != nil {
		return nil, err
	}
	r, err := age.Decrypt(bytes.NewReader(encrypted), identity)
	if err != nil {
		return nil, err
	}
	return io.ReadAll(r)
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
