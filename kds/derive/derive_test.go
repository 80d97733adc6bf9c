package derive

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"encoding/hex"
	"errors"
	"io"
	"strings"
	"testing"

	"filippo.io/age"
	"pgregory.net/rapid"

	"github.com/claviger/claviger/enclave/secret"
)

func newRoot(t testing.TB, b byte) secret.Key {
	t.Helper()
	k, err := secret.New(bytes.Repeat([]byte{b}, 32))
	if err != nil {
		t.Fatal(err)
	}
	return k
}

func baseParams() Params {
	return Params{Realm: Simulated, Binding: Constraint("C:aa"), Name: "n", Purpose: AES256, Counter: 1}
}

func mustParsePurpose(t testing.TB, text string) Purpose {
	t.Helper()
	p, err := ParsePurpose(text)
	if err != nil {
		t.Fatal(err)
	}
	return p
}

// Every field of the tuple, the cluster id and the root must change the key.
func TestEachFieldChangesTheKey(t *testing.T) {
	t.Parallel()
	root, id := newRoot(t, 1), [32]byte{1}
	seen := map[string]string{}
	record := func(name string, root secret.Key, id [32]byte, p Params) {
		k, err := Key(root, id, p)
		if err != nil {
			t.Fatalf("%s: got %v, want success", name, err)
		}
		got := string(k.Reveal()[:min(k.Len(), 32)])
		if other, dup := seen[got]; dup {
			t.Errorf("%s and %s give the same key", name, other)
		}
		seen[got] = name
	}
	record("base", root, id, baseParams())
	record("root", newRoot(t, 2), id, baseParams())
	record("cluster", root, [32]byte{2}, baseParams())
	changes := map[string]func(*Params){
		"hw":         func(p *Params) { p.Realm = Hardware },
		"hw-debug":   func(p *Params) { p.Realm = HardwareDebug },
		"sim-debug":  func(p *Params) { p.Realm = SimulatedDebug },
		"binding":    func(p *Params) { p.Binding = Constraint("C:ab") },
		"name":       func(p *Params) { p.Name = "m" },
		"moved byte": func(p *Params) { p.Binding, p.Name = Constraint("C:a"), "an" },
		"counter":    func(p *Params) { p.Counter = 2 },
		"raw/32":     func(p *Params) { p.Purpose = mustParsePurpose(t, "raw/32") },
		"raw/33":     func(p *Params) { p.Purpose = mustParsePurpose(t, "raw/33") },
		"raw/64":     func(p *Params) { p.Purpose = mustParsePurpose(t, "raw/64") },
		"x25519":     func(p *Params) { p.Purpose = X25519 },
		"ed25519":    func(p *Params) { p.Purpose = Ed25519 },
		"age":        func(p *Params) { p.Purpose = Age },
	}
	for name, change := range changes {
		p := baseParams()
		change(&p)
		record(name, root, id, p)
	}
	if len(seen) != len(changes)+3 {
		t.Fatalf("%d distinct keys of %d", len(seen), len(changes)+3)
	}
}

func TestParamsRefused(t *testing.T) {
	t.Parallel()
	short, err := secret.New(make([]byte, 31))
	if err != nil {
		t.Fatal(err)
	}
	cases := map[string]struct {
		root   secret.Key
		id     [32]byte
		change func(*Params)
		want   error
	}{
		"zero root":     {secret.Key{}, [32]byte{1}, func(*Params) {}, ErrParams},
		"short root":    {short, [32]byte{1}, func(*Params) {}, ErrParams},
		"zero cluster":  {newRoot(t, 1), [32]byte{}, func(*Params) {}, ErrParams},
		"zero realm":    {newRoot(t, 1), [32]byte{1}, func(p *Params) { p.Realm = "" }, ErrRealm},
		"unknown realm": {newRoot(t, 1), [32]byte{1}, func(p *Params) { p.Realm = "HW" }, ErrRealm},
		"zero binding":  {newRoot(t, 1), [32]byte{1}, func(p *Params) { p.Binding = Binding{} }, ErrParams},
		"other binding": {newRoot(t, 1), [32]byte{1}, func(p *Params) { p.Binding.Kind = 2 }, ErrParams},
		"long binding":  {newRoot(t, 1), [32]byte{1}, func(p *Params) { p.Binding = Constraint(strings.Repeat("x", 4097)) }, ErrParams},
		"no name":       {newRoot(t, 1), [32]byte{1}, func(p *Params) { p.Name = "" }, ErrParams},
		"long name":     {newRoot(t, 1), [32]byte{1}, func(p *Params) { p.Name = strings.Repeat("x", 257) }, ErrParams},
		"zero counter":  {newRoot(t, 1), [32]byte{1}, func(p *Params) { p.Counter = 0 }, ErrParams},
		"zero purpose":  {newRoot(t, 1), [32]byte{1}, func(p *Params) { p.Purpose = Purpose{} }, ErrPurpose},
	}
	for name, c := range cases {
		p := baseParams()
		c.change(&p)
		k, err := Key(c.root, c.id, p)
		if !errors.Is(err, c.want) || !k.IsZero() {
			t.Errorf("%s: %v, want %v; key usable: %v", name, err, c.want, !k.IsZero())
		}
	}
	longest := baseParams()
	longest.Binding, longest.Name = Constraint(strings.Repeat("x", 4096)), strings.Repeat("x", 256)
	if _, err := Key(newRoot(t, 1), [32]byte{1}, longest); err != nil {
		t.Errorf("the longest binding and name: got %v, want success", err)
	}
	if _, err := Key(newRoot(t, 1), [32]byte{1}, Params{}); err == nil {
		t.Error("zero Params gave a key")
	}
	if _, err := Public(newRoot(t, 1), [32]byte{1}, baseParams()); !errors.Is(err, ErrNoHalf) {
		t.Errorf("public half of a symmetric key: got %v, want ErrNoHalf", err)
	}
}

// A Root's methods give the same keys as the functions Key and Public, also on repeated calls. The zero Root gives none.
func TestRoot(t *testing.T) {
	t.Parallel()
	for _, id := range [][32]byte{{1}, {2}} {
		r, err := NewRoot(newRoot(t, 1), id)
		if err != nil {
			t.Fatal(err)
		}
		for _, purpose := range []Purpose{X25519, Ed25519, X25519} {
			p := baseParams()
			p.Purpose = purpose
			want, err := Key(newRoot(t, 1), id, p)
			if err != nil {
				t.Fatal(err)
			}
			if got, err := r.Key(p); err != nil || !got.Equal(want) {
				t.Errorf("cluster %d, %s: Root.Key differs from Key, %v", id[0], purpose, err)
			}
			half, err := Public(newRoot(t, 1), id, p)
			if err != nil {
				t.Fatal(err)
			}
			if got, err := r.Public(p); err != nil || !bytes.Equal(got, half) {
				t.Errorf("cluster %d, %s: Root.Public differs from Public, %v", id[0], purpose, err)
			}
		}
	}
	if k, err := (Root{}).Key(baseParams()); !errors.Is(err, ErrParams) || !k.IsZero() {
		t.Errorf("the zero root: %v; key usable: got %v, want ErrParams and no key", err, !k.IsZero())
	}
}

func TestParsePurpose(t *testing.T) {
	t.Parallel()
	for n, text := range map[int]string{1: "raw/1", 64: "raw/64", 32: "raw/32"} {
		if p, err := ParsePurpose(text); err != nil || p.Size() != n || p.String() != text || p.Asymmetric() {
			t.Errorf("%s: got %v %v, want a symmetric purpose of %d bytes", text, p, err, n)
		}
	}
	for p, halves := range map[Purpose]bool{AES256: false, X25519: true, Ed25519: true, Age: true} {
		if got, err := ParsePurpose(p.String()); err != nil || got != p || p.Asymmetric() != halves {
			t.Errorf("%s: %v %v, a public half: got %t, want the same purpose and %t", p, got, err, p.Asymmetric(), halves)
		}
	}
	for _, bad := range []string{"", "raw", "raw/", "raw/0", "raw/65", "raw/01", "raw/+1", "raw/-1", "raw/ 1", "RAW/1",
		"aes-128", "AES-256", "x25519 ", "raw/99999999999999999999"} {
		if p, err := ParsePurpose(bad); !errors.Is(err, ErrPurpose) || p != (Purpose{}) {
			t.Errorf("%q: got %v %v, want ErrPurpose and the zero purpose", bad, p, err)
		}
	}
}

func TestRealmOf(t *testing.T) {
	t.Parallel()
	if RealmOf(false, false) != Hardware || RealmOf(false, true) != HardwareDebug ||
		RealmOf(true, false) != Simulated || RealmOf(true, true) != SimulatedDebug {
		t.Fatal("realms are mixed up")
	}
}

// The derived age identity decrypts a file that was encrypted to the derived public recipient.
func TestAgeEndToEnd(t *testing.T) {
	t.Parallel()
	p := baseParams()
	p.Purpose = Age
	public, err := Public(newRoot(t, 1), [32]byte{1}, p)
	if err != nil {
		t.Fatal(err)
	}
	recipient, err := AgeRecipient(public)
	if err != nil {
		t.Fatal(err)
	}
	var sealed bytes.Buffer
	w, err := age.Encrypt(&sealed, recipient)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := io.WriteString(w, "to whatever code this policy allows"); err != nil {
		t.Fatal(err)
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	scalar, err := Key(newRoot(t, 1), [32]byte{1}, p)
	if err != nil {
		t.Fatal(err)
	}
	identity, err := AgeIdentity(scalar)
	if err != nil {
		t.Fatal(err)
	}
	r, err := age.Decrypt(&sealed, identity)
	if err != nil {
		t.Fatal(err)
	}
	if got, err := io.ReadAll(r); err != nil || string(got) != "to whatever code this policy allows" {
		t.Fatalf("decrypt: got %q %v, want the original text", got, err)
	}
	if _, err := AgeIdentity(secret.Key{}); !errors.Is(err, ErrParams) {
		t.Errorf("zero scalar: got %v, want ErrParams", err)
	}
	if _, err := AgeRecipient(nil); !errors.Is(err, ErrParams) {
		t.Errorf("no public key: got %v, want ErrParams", err)
	}
}

// Two different tuples never encode to the same info.
func TestInfoIsInjective(t *testing.T) {
	t.Parallel()
	gen := func(rt *rapid.T, label string) Params {
		return Params{
			Realm:   rapid.SampledFrom([]Realm{Hardware, HardwareDebug, Simulated, SimulatedDebug}).Draw(rt, label+" realm"),
			Binding: Constraint(rapid.StringMatching(`[a-c]{1,3}`).Draw(rt, label+" binding")),
			Name:    rapid.StringMatching(`[a-c]{1,3}`).Draw(rt, label+" name"),
			Purpose: rapid.SampledFrom([]Purpose{AES256, X25519, Ed25519, Age, mustParsePurpose(t, "raw/32")}).Draw(rt, label+" purpose"),
			Counter: rapid.Uint64Range(1, 300).Draw(rt, label+" counter"),
		}
	}
	rapid.Check(t, func(rt *rapid.T) {
		a, b := gen(rt, "a"), gen(rt, "b")
		x, err := a.hkdfInfo()
		if err != nil {
			rt.Fatal(err)
		}
		y, err := b.hkdfInfo()
		if err != nil {
			rt.Fatal(err)
		}
		if bytes.Equal(x, y) != (a == b) {
			rt.Fatalf("%+v and %+v share %x", a, b, x)
		}
	})
}

func BenchmarkKey(b *testing.B) {
	b.ReportAllocs()
	root, err := NewRoot(newRoot(b, 1), [32]byte{1})
	if err != nil {
		b.Fatal(err)
	}
	for p := baseParams(); b.Loop(); {
		if _, err := root.Key(p); err != nil {
			b.Fatal(err)
		}
	}
}

// The scalar was computed apart from this package, by kds/DESIGN.md and RFC 9180.
func TestP256(t *testing.T) {
	t.Parallel()
	root, err := secret.New(bytes.Repeat([]byte{1}, 32))
	if err != nil {
		t.Fatal(err)
	}
	p := Params{Realm: Hardware, Binding: Policy([32]byte{2}), Name: "tls", Purpose: P256, Counter: 1}
	key, err := Key(root, [32]byte{3}, p)
	if err != nil {
		t.Fatal(err)
	}
	if got := hex.EncodeToString(key.Reveal()); got != "9c7dc18d50e3d04c53d904d8b22a15b71f633dcb74ff4a99399962cdaa1d4b6c" {
		t.Errorf("scalar %s, want the independently computed one", got)
	}
	private, err := ecdsa.ParseRawPrivateKey(elliptic.P256(), key.Reveal())
	if err != nil {
		t.Fatal(err)
	}
	point, _ := private.PublicKey.Bytes()
	if public, err := Public(root, [32]byte{3}, p); err != nil || !bytes.Equal(public, point) {
		t.Errorf("public half %x: got %v, want %x", public, err, point)
	}
}
