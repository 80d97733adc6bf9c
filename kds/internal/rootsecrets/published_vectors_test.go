package rootsecrets

import (
	"bytes"
	"crypto/ed25519"
	"crypto/sha256"
	"errors"
	"fmt"
	"testing"

	"github.com/cloudflare/circl/kem/xwing"
	"github.com/cloudflare/circl/secretsharing"

	"github.com/claviger/claviger/internal/testing/formatvectors"
	"github.com/claviger/claviger/kds/api"
)

// publishedRoots is docs/reference/vectors/roots.json.
type publishedRoots struct {
	Description string `json:"description"`
	Steps       struct {
		Scalar       formatvectors.Hex `json:"s"`
		Seed         formatvectors.Hex `json:"seed"`
		Private      formatvectors.Hex `json:"private"`
		KeyHash      formatvectors.Hex `json:"key_hash"`
		SharedSecret formatvectors.Hex `json:"shared_secret"`
		Plaintext    formatvectors.Hex `json:"plaintext"`
	} `json:"steps"`
	Vectors []rootsVector                `json:"vectors"`
	Files   map[string]formatvectors.Hex `json:"files"`
}

type rootsVector struct {
	Comment     string              `json:"comment"`
	Expect      string              `json:"expect"`
	IdentityKey formatvectors.Hex   `json:"identity_key"`
	Shares      []formatvectors.Hex `json:"shares"`
	Wrapped     string              `json:"wrapped"`
	Roots       []formatvectors.Hex `json:"roots"`
	RootIDs     []api.ID            `json:"root_ids"`
}

func (v *rootsVector) parseShares() ([]Share, error) {
	var shares []Share
	for _, raw := range v.Shares {
		share, err := ParseShare(raw)
		if err != nil {
			return nil, err
		}
		shares = append(shares, share)
	}
	return shares, nil
}

func (f *publishedRoots) unwrap(v *rootsVector) (*Secrets, error) {
	wrapped, found := f.Files[v.Wrapped]
	if !found {
		return nil, fmt.Errorf("the vector names the missing file %q", v.Wrapped)
	}
	shares, err := v.parseShares()
	if err != nil {
		return nil, err
	}
	return UnwrapSecrets(wrapped, shares, ed25519.PublicKey(v.IdentityKey))
}

func TestPublishedVectors(t *testing.T) {
	t.Parallel()
	var file publishedRoots
	formatvectors.Read(t, "roots.json", &file)
	if len(file.Vectors) < 16 {
		t.Fatalf("found %d vectors, want at least 16", len(file.Vectors))
	}
	failures := map[string]error{"shares": ErrShares, "wrapped": ErrWrapped, "identity": ErrSecrets}
	for _, v := range file.Vectors {
		t.Run(v.Comment, func(t *testing.T) {
			want, fails := failures[v.Expect]
			if !fails && v.Expect != formatvectors.Success {
				t.Fatalf("unknown expectation %q", v.Expect)
			}
			secrets, err := file.unwrap(&v)
			if !errors.Is(err, want) {
				t.Fatalf("error = %v, want %v", err, want)
			}
			if fails {
				return
			}
			if len(secrets.roots) != len(v.Roots) {
				t.Fatalf("got %d roots, want %d", len(secrets.roots), len(v.Roots))
			}
			for i, root := range secrets.roots {
				if !bytes.Equal(root.Reveal(), v.Roots[i]) {
					t.Errorf("root %d = %x, want %x", i+1, root.Reveal(), v.Roots[i])
				}
				if id := secrets.GenerationIDs()[i]; id != v.RootIDs[i] {
					t.Errorf("id of root %d = %x, want %s", i+1, id, v.RootIDs[i])
				}
			}
		})
	}
}

// TestPublishedSteps checks the intermediate values that the file gives for its first vector.
func TestPublishedSteps(t *testing.T) {
	t.Parallel()
	var file publishedRoots
	formatvectors.Read(t, "roots.json", &file)
	first := &file.Vectors[0]
	check := func(step string, got []byte, err error, want []byte) {
		t.Helper()
		if err != nil {
			t.Fatalf("%s: %v", step, err)
		}
		if !bytes.Equal(got, want) {
			t.Errorf("%s = %x, want %x", step, got, want)
		}
	}

	shares, err := first.parseShares()
	if err != nil {
		t.Fatal(err)
	}
	parts, err := checkShares(shares)
	if err != nil {
		t.Fatal(err)
	}
	scalar, err := secretsharing.Recover(uint(shares[0].Threshold-1), parts)
	if err != nil {
		t.Fatal(err)
	}
	s, err := scalarAsSecret(scalar)
	check("s", s.Reveal(), err, file.Steps.Scalar)
	seed, err := s.Derive(scalarLabel, 32)
	check("seed", seed.Reveal(), err, file.Steps.Seed)

	recoveryKey, _, err := combineShares(shares)
	if err != nil {
		t.Fatal(err)
	}
	private, err := recoveryKey.Bytes()
	check("private", private, err, file.Steps.Private)
	keyHash := sha256.Sum256(recoveryKey.PublicKey().Bytes())
	check("key_hash", keyHash[:], nil, file.Steps.KeyHash)

	// crypto/hpke does not expose the shared secret, so another implementation of the KEM computes it.
	var form wrappedForm
	if err := api.UnmarshalCanonical(file.Files[first.Wrapped], maxWrapped, &form); err != nil {
		t.Fatal(err)
	}
	check("shared_secret", xwing.Decapsulate(form.Sealed[:xwing.CiphertextSize], private), nil, file.Steps.SharedSecret)

	secrets, err := file.unwrap(first)
	if err != nil {
		t.Fatal(err)
	}
	plaintext, err := secrets.Reveal()
	check("plaintext", plaintext, err, file.Steps.Plaintext)
}
