package rootsecrets

import (
	"bytes"
	"crypto/hmac"
	"crypto/sha512"
	"encoding/hex"
	"errors"
	"slices"
	"testing"

	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/derive"
)

// deriveByHand is secret.Key.Derive of 32 bytes, written a second time: HKDF-Expand
// with SHA-512 of one block.
func deriveByHand(key []byte, label string) []byte {
	const outer = "claviger/secret/derive/v1"
	info := slices.Concat([]byte{0, byte(len(outer))}, []byte(outer), []byte{0, byte(len(label))}, []byte(label), []byte{0, 32})
	mac := hmac.New(sha512.New, key)
	mac.Write(append(info, 1))
	return mac.Sum(nil)[:32]
}

// The opening of a leaf and the key of an archive follow from a root by formulas
// that are frozen: auditors open old leaves, and a recovery opens old archives.
func TestOpeningsAndArchiveKeysAreFrozen(t *testing.T) {
	t.Parallel()
	s := sameIdentity(t, must[*Secrets](t)(GenerateSecrets()), 7, 8)
	first, second := bytes.Repeat([]byte{7}, rootSize), bytes.Repeat([]byte{8}, rootSize)
	request := [16]byte{1, 2, 3}
	opening := must[[32]byte](t)(DeriveOpening(s, 2, request))
	if want := deriveByHand(deriveByHand(second, "claviger/log-key/v1"), "claviger/log-opening/v1/"+hex.EncodeToString(request[:])); !bytes.Equal(opening[:], want) {
		t.Errorf("the opening is %x, want %x", opening, want)
	}
	server := [32]byte{9}
	archive, err := s.ArchiveKey(server)
	if want := deriveByHand(first, "claviger/archive/v1/"+hex.EncodeToString(server[:])); err != nil || !bytes.Equal(archive.Reveal(), want) {
		t.Errorf("the archive key is %x, %v; want %x", archive.Reveal(), err, want)
	}
	for _, generation := range []uint64{0, 3} {
		if _, err := DeriveOpening(s, generation, request); !errors.Is(err, ErrSecrets) {
			t.Errorf("an opening of generation %d: got %v, want ErrSecrets", generation, err)
		}
	}
	if _, err := new(Secrets).ArchiveKey(server); !errors.Is(err, ErrSecrets) {
		t.Errorf("an archive key without roots: got %v, want ErrSecrets", err)
	}
}

// A key depends only on the requested root and cluster, and not on earlier requests.
func TestRootOfEachCluster(t *testing.T) {
	t.Parallel()
	s := sameIdentity(t, must[*Secrets](t)(GenerateSecrets()), 7, 8)
	p := derive.Params{Realm: derive.Simulated, Binding: derive.Constraint("C:aa"), Name: "n", Purpose: derive.AES256, Counter: 1}
	for _, cluster := range []api.ID{{1}, {2}, {1}} {
		for i, root := range s.roots {
			got := must[secret.Key](t)(must[derive.Root](t)(DerivationRoot(s, cluster, uint64(i)+1)).Key(p))
			if want := must[secret.Key](t)(derive.Key(root, cluster, p)); !got.Equal(want) {
				t.Errorf("cluster %d, generation %d: the key differs from that of derive.Key", cluster[0], i+1)
			}
		}
	}
	for _, generation := range []uint64{0, 3} {
		if _, err := DerivationRoot(s, api.ID{1}, generation); !errors.Is(err, ErrSecrets) {
			t.Errorf("a root of generation %d: got %v, want ErrSecrets", generation, err)
		}
	}
}

// Secrets that an honest node would not send are refused as a whole.
func TestParseSecretsRefuses(t *testing.T) {
	t.Parallel()
	s := must[*Secrets](t)(GenerateSecrets())
	identity := s.Identity().Public()
	root := func() []byte { return bytes.Repeat([]byte{1}, rootSize) }
	for name, c := range map[string]struct {
		change func(*secretsForm)
		ok     bool
	}{
		"good":              {func(*secretsForm) {}, true},
		"another version":   {func(f *secretsForm) { f.Label += "0" }, false},
		"a short seed":      {func(f *secretsForm) { f.Seed = f.Seed[1:] }, false},
		"another seed":      {func(f *secretsForm) { f.Seed[0] ^= 1 }, false},
		"no root":           {func(f *secretsForm) { f.Roots = nil }, false},
		"a short root":      {func(f *secretsForm) { f.Roots[0] = f.Roots[0][1:] }, false},
		"an empty root":     {func(f *secretsForm) { f.Roots[0] = nil }, false},
		"the most roots":    {func(f *secretsForm) { f.Roots = slices.Repeat([][]byte{root()}, maxGenerations) }, true},
		"one root too many": {func(f *secretsForm) { f.Roots = slices.Repeat([][]byte{root()}, maxGenerations+1) }, false},
	} {
		form := secretsForm{Label: secretsLabel, Seed: s.identitySeed.Reveal(), Roots: [][]byte{root()}}
		c.change(&form)
		got, err := ParseSecrets(must[[]byte](t)(api.MarshalCanonical(form)), identity)
		if (err == nil) != c.ok {
			t.Errorf("%s: got %v, want accepted: %t", name, err, c.ok)
		}
		if (got != nil) != c.ok {
			t.Errorf("%s: secrets returned: %t, want %t", name, got != nil, c.ok)
		}
		if err != nil && !errors.Is(err, ErrSecrets) {
			t.Errorf("%s: got %v, want ErrSecrets", name, err)
		}
	}
	if _, err := ParseSecrets(nil, identity); !errors.Is(err, ErrSecrets) {
		t.Errorf("nothing: got %v, want ErrSecrets", err)
	}
	if _, err := new(Secrets).Reveal(); !errors.Is(err, ErrSecrets) {
		t.Errorf("no secrets are sent: got %v, want ErrSecrets", err)
	}
}

func TestSecretsHandOver(t *testing.T) {
	t.Parallel()
	one := must[*Secrets](t)(GenerateSecrets())
	raw := must[[]byte](t)(one.Reveal())
	two := must[*Secrets](t)(ParseSecrets(raw, one.Identity().Public()))
	if !two.roots[0].Equal(one.roots[0]) || two.Generation() != 1 {
		t.Fatal("the root changed on the way")
	}
	message := []byte("m")
	a, b := must[[]byte](t)(one.Identity().Sign(message)), must[[]byte](t)(two.Identity().Sign(message))
	if !slices.Equal(a, b) {
		t.Error("the identity key changed on the way")
	}
	otherSecrets := must[*Secrets](t)(GenerateSecrets())
	if s, err := ParseSecrets(raw, otherSecrets.Identity().Public()); !errors.Is(err, ErrSecrets) || s != nil {
		t.Errorf("secrets of another cluster: got %v, want ErrSecrets and no result", err)
	}
	for name, bad := range map[string][]byte{"empty": nil, "cut": raw[:len(raw)-1], "trailing": append(slices.Clone(raw), 0)} {
		if s, err := ParseSecrets(bad, one.Identity().Public()); !errors.Is(err, ErrSecrets) || s != nil {
			t.Errorf("%s: got %v, want ErrSecrets and no result", name, err)
		}
	}
	zero := new(Secrets)
	if _, err := zero.Reveal(); !errors.Is(err, ErrSecrets) {
		t.Errorf("zero secrets reveal: got %v, want ErrSecrets", err)
	}
	if _, err := zero.Identity().Sign(message); !errors.Is(err, ErrSecrets) {
		t.Errorf("zero secrets sign: got %v, want ErrSecrets", err)
	}
	if _, err := Root(one, 0); !errors.Is(err, ErrSecrets) {
		t.Errorf("generation 0: got %v, want ErrSecrets", err)
	}
	if _, err := Root(one, 2); !errors.Is(err, ErrSecrets) {
		t.Errorf("generation 2: got %v, want ErrSecrets", err)
	}
}

// sameIdentity returns secrets with the identity key of s and other roots. Such secrets can come from a recovery that skips an
// epoch, or from an attacker who once had the identity key.
func sameIdentity(t *testing.T, s *Secrets, roots ...byte) *Secrets {
	t.Helper()
	var list []secret.Key
	for _, r := range roots {
		list = append(list, must[secret.Key](t)(secret.New(bytes.Repeat([]byte{r}, rootSize))))
	}
	return must[*Secrets](t)(newSecrets(s.identitySeed, list...))
}

// A root's ID is its HKDF-Expand under a dedicated label, computed here from HMAC alone. It must never change, because it is
// stored beside encrypted data.
func TestGenerationIDIsFrozen(t *testing.T) {
	t.Parallel()
	s := sameIdentity(t, must[*Secrets](t)(GenerateSecrets()), 7)
	if got := s.GenerationIDs()[0]; !bytes.Equal(got[:], deriveByHand(bytes.Repeat([]byte{7}, rootSize), "claviger/root-id/v1")) {
		t.Errorf("the id is %x, want the independently computed one", got)
	}
}

// Generation IDs survive a transfer of the roots, and distinguish roots that have the same generation number.
func TestGenerationIDsTellRootsApart(t *testing.T) {
	t.Parallel()
	s := must[*Secrets](t)(GenerateSecrets())
	one, two := must[*Secrets](t)(s.NextGeneration()), must[*Secrets](t)(s.NextGeneration())
	again := must[*Secrets](t)(ParseSecrets(must[[]byte](t)(one.Reveal()), one.Identity().Public()))
	ids := one.GenerationIDs()
	if !slices.Equal(ids, again.GenerationIDs()) || len(ids) != 2 || ids[0] != s.GenerationIDs()[0] {
		t.Errorf("generation IDs: got %x, want two that survive a round trip, with the first unchanged", ids)
	}
	ids[0][0]++ // this must change only a copy
	for name, c := range map[string]struct {
		held      *Secrets
		committed [][32]byte
		ok        bool
	}{
		"nothing committed":      {one, nil, true},
		"all of them":            {one, again.GenerationIDs(), true},
		"later ones are held":    {one, s.GenerationIDs(), true},
		"one is missing":         {s, one.GenerationIDs(), false},
		"the other epoch's":      {two, one.GenerationIDs(), false},
		"another first root":     {sameIdentity(t, s, 1), s.GenerationIDs(), false},
		"in another order":       {one, [][32]byte{one.rootIDs[1], one.rootIDs[0]}, false},
		"none held, none wanted": {new(Secrets), nil, true},
		"none held":              {new(Secrets), s.GenerationIDs(), false},
	} {
		err := c.held.Check(c.committed)
		if (err == nil) != c.ok {
			t.Errorf("%s: got %v, want accepted: %t", name, err, c.ok)
		}
		if err != nil && !errors.Is(err, ErrRoots) {
			t.Errorf("%s: got %v, want ErrRoots", name, err)
		}
	}
}

func must[T any](t testing.TB) func(T, error) T {
	return func(v T, err error) T {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return v
	}
}
