package client

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"strings"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/enclave/mail"
	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/internal/gateway"
	"github.com/claviger/claviger/internal/textfile"
	"github.com/claviger/claviger/kds/api"
	kds "github.com/claviger/claviger/kds/client"
	"github.com/claviger/claviger/policy"
)

// Options say which app to talk to, and whom to trust with the letters. All but Sender, KeyVersion and Root are required.
type Options struct {
	// Cluster is the file that says which cluster to believe. The first node of a cluster writes it, and so does 'claviger dev'.
	Cluster string
	// URL is where the app's web host is, such as https://notes.example.org. It is not trusted.
	URL string
	// App is the name in the app's Config.
	App string
	// Policy is the constraint that the app's data is bound to, as in its Config: POLICY:<id>, for example. Only code that satisfies it can
	// open the letters.
	Policy string
	// Sender is the file with the key by which the app knows this client again; see ReadSender. Without one the client is new each time.
	Sender string
	// KeyVersion is the counter of the app's key; default the newest. It is for an app of a release that does not follow rotations, which has
	// version 1. Builds that a rotation has shut out can read letters to an older version.
	KeyVersion uint64
	// Root is for a simulated cluster: that of its world. See sim.OpenWorld.
	Root attest.Root
}

// Open asks the cluster for the key that only the trusted code has, and returns a client that seals letters to it. The client follows rotations
// of that key; see Config.AskKey.
func Open(ctx context.Context, o Options) (*Client, error) {
	switch {
	case o.Policy == "":
		return nil, fmt.Errorf("%w: Policy is missing: set it to the constraint that you trust, such as the app's POLICY:<id>", ErrConfig)
	case o.URL == "" || o.App == "":
		return nil, fmt.Errorf("%w: set URL and App", ErrConfig)
	}
	bound, err := policy.ParseConstraint(o.Policy)
	if err != nil {
		return nil, fmt.Errorf("%w: Policy: %w", ErrConfig, err)
	}
	cfg := Config{Host: &HTTP{URL: gateway.Join(o.URL, "/enclave")}}
	request := KeyRequest(o.App, bound.String())
	request.Version.Counter = o.KeyVersion
	if cfg.Recipient, err = o.askKey(ctx, request); err != nil {
		return nil, err
	}
	if _, governed := bound.Governed(); governed && o.KeyVersion == 0 {
		cfg.AskKey = func(ctx context.Context) (*mail.Recipient, error) { return o.askKey(ctx, request) }
	}
	if o.Sender != "" {
		if err := cfg.ReadSender(o.Sender); err != nil {
			return nil, err
		}
	}
	return New(cfg)
}

// askKey keeps no connection, because a Client is never closed.
func (o *Options) askKey(ctx context.Context, request api.PublicKeyRequest) (*mail.Recipient, error) {
	cluster, err := kds.Open(o.Cluster, kds.Config{Root: o.Root})
	if err != nil {
		return nil, err
	}
	defer cluster.Close()
	key, err := cluster.PublicKey(ctx, request)
	if err != nil {
		return nil, fmt.Errorf("client: asking the cluster for the app's key: %w", err)
	}
	return mail.ParseRecipient(key.PublicKey)
}

// KeyRequest asks a cluster for the newest public key that letters to an app of package enclave/app are sealed to, by the name and the policy in
// the app's Config.
func KeyRequest(app, policy string) api.PublicKeyRequest {
	return api.PublicKeyRequest{Constraint: policy, Name: app + "/letters", Purpose: "x25519", Version: api.Version{Generation: api.FirstGeneration}}
}

// SenderMemory is the end of the name of the file with the state, beside that with the key.
const SenderMemory = ".state"

// ReadSender sets Sender, State and Save to those of a file, as 'claviger app call' uses it too. The file has the sender's key, and is made
// if there is none. What the client remembers is in a file beside it. Only one client at a time may use them.
func (c *Config) ReadSender(file string) error {
	text, err := read(file, 256)
	if errors.Is(err, fs.ErrNotExist) {
		seed := make([]byte, ed25519.SeedSize)
		_, _ = rand.Read(seed) // never fails
		text = fmt.Appendf(nil, "%x\n", seed)
		err = durable.Create(file, text, 0o600)
	}
	if err == nil {
		text, err = textfile.Text(text)
	}
	if err != nil {
		return err
	}
	seed, err := hex.DecodeString(strings.TrimSpace(string(text)))
	if err != nil || len(seed) != ed25519.SeedSize {
		return fmt.Errorf("%w: %s is not a sender key", ErrConfig, file)
	}
	if c.State, err = read(file+SenderMemory, maxState); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	c.Save = func(state []byte) error { return durable.Replace(file+SenderMemory, state, 0o600) }
	c.Sender, err = mail.NewSender(ed25519.NewKeyFromSeed(seed))
	return err
}

func read(file string, most int64) ([]byte, error) {
	raw, err := durable.ReadStart(file, most+1)
	if err == nil && int64(len(raw)) > most {
		err = fmt.Errorf("%w: %s has more than %d bytes", ErrConfig, file, most)
	}
	return raw, err
}
