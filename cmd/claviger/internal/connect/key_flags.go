package connect

import (
	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/userinput"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/derive"
)

// KeyFlags holds the flags that identify a key.
type KeyFlags struct {
	Constraint, name, Purpose string
	version                   api.Version
}

// Register adds the flags to cmd, with the given help text for --policy. The current Purpose is the default of --purpose.
func (f *KeyFlags) Register(cmd *cobra.Command, policyHelp string) {
	flags := cmd.Flags()
	flags.StringVar(&f.Constraint, "policy", "", policyHelp)
	cli.Renamed(flags, "constraint", "policy")
	flags.StringVar(&f.name, "name", "", "`name` of the key: 1 to 256 visible ASCII characters")
	flags.StringVar(&f.Purpose, "purpose", f.Purpose, "purpose: raw/1 to raw/64, aes-256, x25519, ed25519, p256 or age")
	cli.Choices(cmd, "purpose", "aes-256", "x25519", "ed25519", "p256", "age", "raw/16", "raw/32", "raw/64")
	flags.Uint64Var(&f.version.Generation, "generation", 0, "root generation; 0 is the newest")
	flags.TextVar(&f.version.GenerationID, "generation-id", api.ID{},
		"expected `id` of the root generation, as printed with a key; the request fails if the cluster's root differs")
	flags.Lookup("generation-id").DefValue = "" // do not show 64 zeros as the default in the help
	flags.Uint64Var(&f.version.Counter, "key-version", 0, "`version` of the key; 0 is the newest")
	cli.Renamed(flags, "counter", "key-version")
}

// Check validates the flags before anything is sent, and puts the constraint into its canonical form.
func (f *KeyFlags) Check() error {
	if f.name == "" {
		return cli.Usagef("--name is missing: specify the key's name, as in --name db")
	}
	if f.Purpose == "" {
		return cli.Usagef("--purpose is missing: a key pair has the purpose x25519, ed25519, p256 or age")
	}
	if _, err := derive.ParsePurpose(f.Purpose); err != nil {
		return &cli.UsageError{Err: err}
	}
	c, err := userinput.ParseConstraint("--policy", f.Constraint)
	f.Constraint = c.String()
	return err
}

// CheckPublic is Check for a public key request. It requires --policy, because there is no image to take a default from.
// With --age, the purpose defaults to age.
func (f *KeyFlags) CheckPublic(asAge bool) error {
	if asAge && f.Purpose == "" {
		f.Purpose = derive.Age.String()
	}
	if asAge && f.Purpose != derive.Age.String() {
		return cli.Usagef("--age needs purpose age, not %s", f.Purpose)
	}
	if f.Constraint == "" {
		return cli.Usagef("--policy is missing: specify which code may obtain the private key")
	}
	return f.Check()
}

// Request returns the request for the key that the flags identify.
func (f *KeyFlags) Request() api.KeyRequest {
	return api.KeyRequest{Constraint: f.Constraint, Name: f.name, Purpose: f.Purpose, Version: f.version}
}

// PublicRequest is like Request, for the public key.
func (f *KeyFlags) PublicRequest() api.PublicKeyRequest {
	return api.PublicKeyRequest{Constraint: f.Constraint, Name: f.name, Purpose: f.Purpose, Version: f.version}
}
