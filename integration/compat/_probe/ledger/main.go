// Command ledger uses the root package as a user's program does. A recording has a copy of this file, beside its pin.
//
//	ledger seal VERSION   writes a blob, a stream and the files of its key pairs, with the version in their file names
//	ledger open VERSION   opens both, the agent's blob and an age file, and prints them as JSON, with the key "db" of that version
//	ledger pairs VERSION  decrypts that version's file, and prints it with a new signature, the JWK Set and the recipient
//	ledger token AUDIENCE CHALLENGE DATA
//	ledger stream FILE        prints the hash of a stream's plaintext
//	ledger update NAME TEXT   appends to the state in NAME.state
//	ledger state NAME [TEXT]  wants NAME.old-state refused, prints the state's data, and then appends to it
//	ledger outage CONNECTED SEALED DURATION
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
		return errors.Join(sealBlob(ctx, keys, args[0]), sealStream(ctx, keys, args[0]), writePairFiles(ctx, keys, args[0]))
	case "pairs":
		return printPairs(ctx, keys, args[0])
	case "token":
		token, err := keys.Token(ctx, args[0], args[1], []byte(args[2]))
		fmt.Print(token)
		return err
	case "stream":
		hash, err := hashStream(ctx, keys, args[0])
		return errors.Join(err, json.NewEncoder(os.Stdout).Encode(map[string]any{"sha256": hash}))
	case "update":
		return appendToState(ctx, keys, args[0], args[1])
	case "state":
		return printState(ctx, keys, args[0], args[1:])
	case "outage":
		return sealInOutage(ctx, keys, args[0], args[1], args[2])
	}
	return printVersion(ctx, keys, args[0])
}

func printVersion(ctx context.Context, keys *claviger.Keys, version string) error {
	text, blobErr := unsealBlob(ctx, keys, version+".blob")
	agentText, agentErr := unsealBlob(ctx, keys, version+".agent-blob")
	outdated, outdatedErr := isOutdated(ctx, keys, version+".blob")
	ageText, ageErr := decryptAgeFile(ctx, keys, version)
	hash, streamErr := hashStream(ctx, keys, version+".stream")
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

func writePairFiles(ctx context.Context, keys *claviger.Keys, version string) error {
	file, encryptErr := keys.Encrypt(ctx, "inbox", []byte("encrypted to the pair of version "+version))
	recipient, recipientErr := keys.Recipient(ctx, "inbox")
	jws, signErr := keys.Sign(ctx, "receipts", []byte(`{"version":`+version+`}`))
	return errors.Join(encryptErr, recipientErr, signErr,
		os.WriteFile(version+".pair-age", file, 0o600),
		os.WriteFile(version+".recipient", []byte(recipient), 0o600),
		os.WriteFile(version+".jws", []byte(jws), 0o600),
	)
}

func printPairs(ctx context.Context, keys *claviger.Keys, version string) error {
	file, err := os.ReadFile(version + ".pair-age")
	if err != nil {
		return err
	}
	plaintext, decryptErr := keys.Decrypt(ctx, "inbox", file)
	recipient, recipientErr := keys.Recipient(ctx, "inbox")
	jws, signErr := keys.Sign(ctx, "receipts", []byte(`{"order":7}`))
	jwks, jwksErr := keys.JWKS(ctx, "receipts")
	if err := errors.Join(decryptErr, recipientErr, signErr, jwksErr); err != nil {
		return err
	}
	return json.NewEncoder(os.Stdout).Encode(map[string]any{
		"plaintext": string(plaintext),
		"recipient": recipient,
		"jws":       jws,
		"jwks":      json.RawMessage(jwks),
	})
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

func hashStream(ctx context.Context, keys *claviger.Keys, name string) ([]byte, error) {
	file, err := os.Open(name)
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

func appendToState(ctx context.Context, keys *claviger.Keys, name, text string) error {
	_, err := keys.UpdateState(ctx, name, claviger.File(name+".state"), func(data []byte) ([]byte, error) {
		return append(data, text...), nil
	})
	return err
}

func printState(ctx context.Context, keys *claviger.Keys, name string, texts []string) error {
	if _, err := keys.ReadState(ctx, name, claviger.File(name+".old-state")); !errors.Is(err, claviger.ErrStale) {
		return fmt.Errorf("reading an older blob of %s: got the error %v, want ErrStale", name, err)
	}
	data, err := keys.ReadState(ctx, name, claviger.File(name+".state"))
	if err != nil {
		return err
	}
	for _, text := range texts {
		if err := appendToState(ctx, keys, name, text); err != nil {
			return err
		}
	}
	return json.NewEncoder(os.Stdout).Encode(map[string]any{"data": string(data)})
}

// sealInOutage writes the file connected, which the caller removes when it has ended the cluster. After the duration, it seals a blob
// into the file sealed.
func sealInOutage(ctx context.Context, keys *claviger.Keys, connected, sealed, duration string) error {
	outage, err := time.ParseDuration(duration)
	if err != nil {
		return err
	}
	if _, err := keys.Seal(ctx, []byte("sealed before the outage"), additionalData); err != nil {
		return err
	}
	if err := os.WriteFile(connected, nil, 0o600); err != nil {
		return err
	}
	for ctx.Err() == nil {
		if _, err := os.Stat(connected); err != nil {
			break
		}
		time.Sleep(50 * time.Millisecond)
	}
	time.Sleep(outage)
	blob, err := keys.Seal(ctx, []byte("sealed in an outage"), additionalData)
	if err != nil {
		return err
	}
	return os.WriteFile(sealed, blob, 0o600)
}
