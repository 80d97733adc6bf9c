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

// Options describe which app to contact, and which code to trust with the messages. All fields but Sender, KeyVersion and Root are required.
type Options struct {
	// Cluster is the path of the cluster file, which identifies the cluster to trust. The first node of a cluster writes it, and so
	// does 'claviger dev'.
	Cluster string
	// URL is the address of the app's web host, such as https://notes.example.org. That host is not trusted.
	URL string
	// App is the name in the app's Config.
	App string
	// Policy is the constraint that the app's data is bound to, as in its Config: POLICY:<id>, for example. Only code that satisfies it can
	// decrypt the messages.
	Policy string
	// Sender is the path of the file with this client's key, by which the app recognizes it; see ReadSender. If it is empty, the client
	// gets a new identity each time.
	Sender string
	// KeyVersion is the counter of the app's key; the default is the newest. Set it to 1 for an app from a release that does not follow
	// rotations. Builds that were revoked before a rotation can still read messages to an older version.
	KeyVersion uint64
	// Root is needed only for a simulated cluster, and is the root of trust of its world. See sim.OpenWorld.
	Root attest.Root
}

// Open asks the cluster for the app's public key, whose private key only the trusted code can get. It returns a client that encrypts
// messages to that key, and follows its rotations; see Config.AskKey.
func Open(ctx context.Context, o Options) (*Client, error) {
	switch {
	case o.Policy == "":
		return nil, fmt.Errorf("%w: Policy is missing: set it to the constraint that you trust, such as the app's POLICY:<id>", ErrConfig)
	case o.URL == "" || o.App == "":
		return nil, fmt.Errorf("%w: set URL and App", ErrConfig)
	}
	constraint, err := policy.ParseConstraint(o.Policy)
	if err != nil {
		return nil, fmt.Errorf("%w: Policy: %w", ErrConfig, err)
	}
	cfg := Config{Host: &HTTP{URL: gateway.Join(o.URL, "/enclave")}}
	request := KeyRequest(o.App, constraint.String())
	request.Version.Counter = o.KeyVersion
	cfg.Recipient, err = o.fetchKey(ctx, request)
	if err != nil {
		return nil, err
	}
	if _, governed := constraint.Governed(); governed && o.KeyVersion == 0 {
		cfg.AskKey = func(ctx context.Context) (*mail.Recipient, error) { return o.fetchKey(ctx, request) }
	}
	if o.Sender != "" {
		if err := cfg.ReadSender(o.Sender); err != nil {
			return nil, err
		}
	}
	return New(cfg)
}

// fetchKey requests the app's public key from the cluster. It closes the connection each time, because a Client is never closed.
func (o *Options) fetchKey(ctx context.Context, request api.PublicKeyRequest) (*mail.Recipient, error) {
	cluster, err := kds.Open(o.Cluster, kds.Config{Root: o.Root})
	if err != nil {
		return nil, err
	}
	defer cluster.Close()
	if o.KeyVersion == 0 {
		_, _ = rand.Read(request.Nonce[:]) // never fails
	}
	key, err := cluster.PublicKey(ctx, request)
	if err != nil {
		return nil, fmt.Errorf("client: asking the cluster for the app's key: %w", err)
	}
	return mail.ParseRecipient(key.PublicKey)
}

// KeyRequest returns the request for the newest public key to which messages for an app of package enclave/app are encrypted. The arguments
// are the name and the policy in the app's Config.
func KeyRequest(app, policy string) api.PublicKeyRequest {
	return api.PublicKeyRequest{
		Constraint: policy,
		Name:       app + "/letters",
		Purpose:    "x25519",
		Version:    api.Version{Generation: api.FirstGeneration},
		Newest:     true, // the app accepts every enabled version
	}
}

// SenderMemory is appended to the name of a sender's key file to form the name of its state file.
const SenderMemory = ".state"

// ReadSender sets Sender, State and Save from a sender file, in the format that 'claviger app call' also uses. The file contains the
// sender's key, and is created if it does not exist. The client's state is stored in a second file beside it. Only one client at a time may
// use these files.
func (c *Config) ReadSender(file string) error {
	if err := durable.CheckOnDisk(file); err != nil {
		return err
	}
	seed, err := readOrCreateSeed(file)
	if err != nil {
		return err
	}
	stateFile, err := durable.FollowLinks(file + SenderMemory)
	if err != nil {
		return err
	}
	c.State, err = readLimited(stateFile, maxState)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	c.Save = func(state []byte) error { return durable.Replace(stateFile, state, 0o600) }
	c.Sender, err = mail.NewSender(ed25519.NewKeyFromSeed(seed))
	return err
}

// maxSenderFileBytes limits the size of a sender's key file.
const maxSenderFileBytes = 256

// readOrCreateSeed returns the Ed25519 seed in a sender's key file. If the file does not exist, it creates one with a random seed.
func readOrCreateSeed(file string) ([]byte, error) {
	raw, err := readLimited(file, maxSenderFileBytes)
	if errors.Is(err, fs.ErrNotExist) {
		seed := make([]byte, ed25519.SeedSize)
		_, _ = rand.Read(seed) // never fails
		raw = fmt.Appendf(nil, "%x\n", seed)
		err = durable.Create(file, raw, 0o600)
	}
	if err != nil {
		return nil, err
	}

	text, err := textfile.Text(raw)
	if err != nil {
		return nil, err
	}
	seed, err := hex.DecodeString(strings.TrimSpace(string(text)))
	if err != nil || len(seed) != ed25519.SeedSize {
		return nil, fmt.Errorf("%w: %s is not a sender key", ErrConfig, file)
	}
	return seed, nil
}

// readLimited reads a file, and fails if it has more than limit bytes.
func readLimited(file string, limit int64) ([]byte, error) {
	raw, err := durable.ReadStart(file, limit+1)
	if err != nil {
		return raw, err
	}
	if int64(len(raw)) > limit {
		return raw, fmt.Errorf("%w: %s has more than %d bytes", ErrConfig, file, limit)
	}
	return raw, nil
}
