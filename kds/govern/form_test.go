package govern_test

import (
	"bytes"
	"crypto/ecdh"
	"crypto/rand"
	"encoding/pem"
	"errors"
	"math/big"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/crypto/ssh"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/govern/governtest"
)

// Marshal enforces the limits on which the state machine relies, even if the document was never checked.
func TestStatementOfADocument(t *testing.T) {
	t.Parallel()
	approverKeys := func(n int) (keys []string) {
		for i := range n {
			keys = append(keys, governtest.New(byte(i+1)).Text())
		}
		return keys
	}
	for name, c := range map[string]struct {
		change func(*govern.Document)
		good   bool
	}{
		"alternatives":          {func(d *govern.Document) { d.Allow = make([]govern.Alternative, govern.MaxAlternatives) }, true},
		"too many of them":      {func(d *govern.Document) { d.Allow = make([]govern.Alternative, govern.MaxAlternatives+1) }, false},
		"rules for keys":        {func(d *govern.Document) { d.Keys = make([]govern.KeyRule, govern.MaxKeyRules) }, true},
		"too many rules":        {func(d *govern.Document) { d.Keys = make([]govern.KeyRule, govern.MaxKeyRules+1) }, false},
		"approvers":             {func(d *govern.Document) { d.Approvers.Keys = approverKeys(govern.MaxApprovers) }, true},
		"too many approvers":    {func(d *govern.Document) { d.Approvers.Keys = approverKeys(govern.MaxApprovers + 1) }, false},
		"all have to approve":   {func(d *govern.Document) { d.Approvers.Threshold = 2 }, true},
		"more than there are":   {func(d *govern.Document) { d.Approvers.Threshold = 3 }, false},
		"threshold of zero":     {func(d *govern.Document) { d.Approvers.Threshold = 0 }, false},
		"an approver twice":     {func(d *govern.Document) { d.Approvers.Keys[1] = alice.Text() + " me again" }, false},
		"an approver of no key": {func(d *govern.Document) { d.Approvers.Keys[0] = "alice" }, false},
	} {
		s := &govern.Statement{Claviger: govern.Label, Kind: govern.Create, Cluster: api.ID{1}, Document: newDocument(c.change)}
		_, err := s.Marshal()
		if (err == nil) != c.good {
			t.Errorf("%s: got %v, want accepted: %t", name, err, c.good)
		}
		if err != nil && !errors.Is(err, govern.ErrStatement) {
			t.Errorf("%s: got %v, want ErrStatement", name, err)
		}
	}
}

// Each kind of statement has its own fields, and no others.
func TestStatementFields(t *testing.T) {
	t.Parallel()
	first := govern.Statement{Claviger: govern.Label, Kind: govern.Create, Cluster: api.ID{1}, Document: newDocument()}
	confirm := govern.Statement{Claviger: govern.Label, Kind: govern.ConfirmRegisters, Cluster: api.ID{1}, Epoch: 1, Policy: api.ID{2}, Name: "acme/orders",
		After: api.ID{3}, Expires: "2027-01-15", Register: "orders"}
	with := func(s govern.Statement, change func(*govern.Statement)) govern.Statement { change(&s); return s }
	for name, c := range map[string]struct {
		s    govern.Statement
		good bool
	}{
		"a first one":                       {first, true},
		"a first one of a policy":           {with(first, func(s *govern.Statement) { s.Policy = api.ID{2} }), false},
		"a first one that follows":          {with(first, func(s *govern.Statement) { s.After = api.ID{3} }), false},
		"a first one that expires":          {with(first, func(s *govern.Statement) { s.Expires = "2027-01-15" }), false},
		"a register":                        {confirm, true},
		"all registers":                     {with(confirm, func(s *govern.Statement) { s.Register = "" }), true},
		"a state for a register":            {with(confirm, func(s *govern.Statement) { s.Accept, s.Version = api.ID{4}, 7 }), true},
		"a list of states":                  {with(confirm, func(s *govern.Statement) { s.Register, s.Accept = "", api.ID{4} }), true},
		"a list in place of a version":      {with(confirm, func(s *govern.Statement) { s.Register, s.Accept, s.Version = "", api.ID{4}, 7 }), false},
		"a register of the longest name":    {with(confirm, func(s *govern.Statement) { s.Register = strings.Repeat("r", api.MaxName) }), true},
		"a register of a longer name":       {with(confirm, func(s *govern.Statement) { s.Register = strings.Repeat("r", api.MaxName+1) }), false},
		"a retirement that names registers": {with(confirm, func(s *govern.Statement) { s.Kind, s.Counter = govern.RetireKeys, 2 }), false},
	} {
		_, err := c.s.Marshal()
		if (err == nil) != c.good {
			t.Errorf("%s: got %v, want accepted: %t", name, err, c.good)
		}
		if err != nil && !errors.Is(err, govern.ErrStatement) {
			t.Errorf("%s: got %v, want ErrStatement", name, err)
		}
	}
}

// A statement of MaxStatement bytes can be encoded and parsed. One more byte is rejected by both.
func TestStatementSize(t *testing.T) {
	t.Parallel()
	sized := func(n int) ([]byte, error) {
		s := &govern.Statement{Claviger: govern.Label, Kind: govern.Create, Cluster: api.ID{1}, Document: newDocument(func(d *govern.Document) { d.Keys = []govern.KeyRule{{Name: "x"}} })}
		text, err := s.Marshal()
		if err != nil {
			t.Fatal(err)
		}
		s.Document.Keys[0].Name = strings.Repeat("x", 1+n-len(text))
		return s.Marshal()
	}
	text, err := sized(govern.MaxStatement)
	if err != nil || len(text) != govern.MaxStatement {
		t.Fatalf("encode the largest statement: got %d bytes, %v; want MaxStatement bytes", len(text), err)
	}
	if _, err := govern.Parse(text); err != nil {
		t.Error(err)
	}
	if _, err := sized(govern.MaxStatement + 1); !errors.Is(err, govern.ErrStatement) {
		t.Errorf("a byte more is written: got %v, want ErrStatement", err)
	}
	if _, err := govern.Parse(bytes.Replace(text, []byte("xx"), []byte("xxx"), 1)); !errors.Is(err, govern.ErrStatement) {
		t.Errorf("a byte more is read: got %v, want ErrStatement", err)
	}
}

func TestExpiryBeyondMaxOpenIsTooLong(t *testing.T) {
	t.Parallel()
	now := time.Date(2026, 10, 1, 12, 0, 0, 0, time.UTC)
	for expires, want := range map[string]bool{now.Add(govern.MaxOpen).Format(time.DateOnly): false, now.Add(govern.MaxOpen + 24*time.Hour).Format(time.DateOnly): true} {
		if s := (&govern.Statement{Expires: expires}); s.TooLong(now) != want {
			t.Errorf("open until %s is too long: got %t, want %t", expires, !want, want)
		}
	}
}

// Follow keeps a minimum SVN (a floor) only for products that are allowed by signer, and at most MaxFloors of them.
func TestFloors(t *testing.T) {
	t.Parallel()
	d := newDocument(func(d *govern.Document) {
		d.Allow = append(d.Allow, govern.Alternative{SGX: &govern.SGX{Enclave: enclave}}, govern.Alternative{TDX: &govern.TDX{MRTD: strings.Repeat("ab", 48), FirmwareOnly: true}})
	})
	floors, err := d.Follow(nil, nil)
	if want := []govern.Floor{{Signer: signer, Product: 0, MinSVN: 2}}; err != nil || !slices.Equal(floors, want) {
		t.Errorf("floors = %+v, %v; want %+v", floors, err, want)
	}
	many := make([]govern.Floor, govern.MaxFloors)
	for i := range many {
		many[i] = govern.Floor{Signer: signer, Product: uint16(i + 1)}
	}
	if floors, err := d.Follow(nil, many[1:]); err != nil || len(floors) != govern.MaxFloors {
		t.Errorf("as many products as there may be: got %d, %v; want MaxFloors", len(floors), err)
	}
	if _, err := d.Follow(nil, many); !errors.Is(err, govern.ErrDocument) {
		t.Errorf("a product more: got %v, want ErrDocument", err)
	}
}

func TestOtherMakers(t *testing.T) {
	t.Parallel()
	for want, a := range map[bool][]govern.Alternative{
		false: {{}, {SGX: &govern.SGX{}}, {TDX: &govern.TDX{}}}, true: {{SNP: &govern.SNP{}}, {TDX: &govern.TDX{}, PCRs: &govern.PCRs{}}},
	} {
		for _, a := range a {
			if d := newDocument(func(d *govern.Document) { d.Allow = append(d.Allow, a) }); d.OtherMakers() != want {
				t.Errorf("OtherMakers with %+v: got %t, want %t", a, !want, want)
			}
		}
	}
}

// An alternative that names an MRENCLAVE cannot also have signer, product or min_svn, which would not be checked.
func TestNamedEnclaveExcludesSignerFields(t *testing.T) {
	t.Parallel()
	for name, x := range map[string]govern.SGX{"signer": {Signer: signer}, "product": {Product: productID(1)}, "min_svn": {MinSVN: 1}} {
		x.Enclave = enclave
		err := newDocument(func(d *govern.Document) { d.Allow[0].SGX = &x }).Check()
		if !errors.Is(err, govern.ErrDocument) || !strings.Contains(err.Error(), "enclave names one build") {
			t.Errorf("with %s: got %v, want ErrDocument that says that enclave names one build", name, err)
		}
	}
}

func TestPurposes(t *testing.T) {
	t.Parallel()
	for purpose, good := range map[string]bool{"aes-256": true, "raw/64": true, "raw/65": false, "raw/064": false, "AES-256": false} {
		if err := newDocument(func(d *govern.Document) { d.Keys = []govern.KeyRule{{Name: "db", Purposes: []string{purpose}}} }).Check(); (err == nil) != good {
			t.Errorf("%s: got %v, want accepted: %t", purpose, err, good)
		}
	}
}

// securityKey is the binary form of a public key of n bytes.
func securityKey(n int) []byte {
	wire := func(application int) []byte {
		return ssh.Marshal(struct {
			Type        string
			Key         []byte
			Application string
		}{ssh.KeyAlgoSKED25519, make([]byte, 32), strings.Repeat("a", application)})
	}
	return wire(n - len(wire(0)))
}

// ParseWire accepts only the key types that approvers may use, in their canonical encoding.
func TestParseWireAcceptsOnlySupportedCanonicalKeys(t *testing.T) {
	t.Parallel()
	modulus := new(big.Int).SetBit(big.NewInt(1), 2047, 1)
	curve, err := ecdh.P384().GenerateKey(rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	for name, c := range map[string]struct {
		wire []byte
		good bool
	}{
		"of a person": {alice.Wire(), true}, "as long as it may be": {securityKey(1024), true}, "longer": {securityKey(1025), false},
		"none": {nil, false}, "no key": {[]byte("alice"), false}, "RSA": {ssh.Marshal(struct {
			Type              string
			Exponent, Modulus *big.Int
		}{ssh.KeyAlgoRSA, big.NewInt(65537), modulus}), false},
		"of one curve by the name of another": {ssh.Marshal(struct {
			Type, Curve string
			Key         []byte
		}{ssh.KeyAlgoECDSA256, "nistp384", curve.PublicKey().Bytes()}), false},
	} {
		key, err := govern.ParseWire(c.wire)
		if (err == nil) != c.good {
			t.Errorf("%s: got %v, want accepted: %t", name, err, c.good)
		}
		if !c.good && key.Wire != nil {
			t.Errorf("%s: an invalid input returned a key", name)
		}
	}
}

func TestParseKeyRefusesLongTextAndHiddenCharacters(t *testing.T) {
	t.Parallel()
	padded := func(n int) string { // to n characters, in front of the key itself
		return strings.Replace(alice.Text(), " ", strings.Repeat(" ", 1+n-len(alice.Text())), 1)
	}
	for name, c := range map[string]struct {
		text string
		good bool
	}{
		"as long as it may be": {padded(1024), true}, "longer": {padded(1025), false},
		"a hidden character in front of the comment": {alice.Text() + " \u202eAlice", false},
	} {
		if _, err := govern.ParseKey(c.text); (err == nil) != c.good {
			t.Errorf("%s: got %v, want accepted: %t", name, err, c.good)
		}
	}
}

// Signatures are bounded, in binary and as ssh-keygen writes them.
func TestSizeOfSignatures(t *testing.T) {
	t.Parallel()
	// The key's application string is arbitrary, so it pads the signature to n bytes.
	binary := func(n int) []byte {
		rest := func(application int) []byte {
			return slices.Concat([]byte("SSHSIG"), ssh.Marshal(struct {
				Version                        uint32
				Key                            []byte
				Namespace, Reserved, Algorithm string
				Signature                      []byte
			}{1, securityKey(100 + application), govern.Namespace, "", "sha512", ssh.Marshal(struct {
				Format string
				Blob   []byte
				Flags  byte
				Count  uint32
			}{ssh.KeyAlgoSKED25519, make([]byte, 64), 1, 7})}))
		}
		return rest(n - len(rest(0)))
	}
	armored := func(n int) []byte {
		text := pem.EncodeToMemory(&pem.Block{Type: "SSH SIGNATURE", Bytes: alice.Sign(govern.Namespace, []byte("what was read"))})
		return append(text, bytes.Repeat([]byte("\n"), n-len(text))...)
	}
	for name, c := range map[string]struct {
		make func(int) []byte
		most int
	}{"binary": {binary, govern.MaxSignature}, "a file": {armored, 8 * govern.MaxSignature}} {
		if _, err := govern.ParseSignature(c.make(c.most)); err != nil {
			t.Errorf("%s of %d bytes: got %v, want success", name, c.most, err)
		}
		if _, err := govern.ParseSignature(c.make(c.most + 1)); !errors.Is(err, govern.ErrSignature) {
			t.Errorf("%s of %d bytes: got %v, want ErrSignature", name, c.most+1, err)
		}
	}
}

// Describe lists everything in a new document, and mentions only the platform requirements that are set.
func TestDescribe(t *testing.T) {
	t.Parallel()
	rest := []string{"approver  " + alice.Text(), "approver  " + bob.Text(), "changes   need 1 of 2 approvers"}
	code := "allows    " + newDocument().Allow[0].String()
	keys := func(d *govern.Document) { d.Keys = []govern.KeyRule{{Name: "db"}} }
	for name, c := range map[string]struct {
		change func(*govern.Document)
		want   []string
	}{
		"all keys": {func(*govern.Document) {}, []string{code}},
		"a key":    {keys, []string{code, "has keys  db"}},
		"an age":   {func(d *govern.Document) { d.Allow[0].TCB = &govern.TCB{MaxAge: "P14D"} }, []string{code + " no older than P14D"}},
	} {
		if got, want := newDocument(c.change).Describe(), append(c.want, rest...); !slices.Equal(got, want) {
			t.Errorf("%s: %q, want %q", name, got, want)
		}
	}
	if got, want := govern.Differences(newDocument(keys), newDocument()), []string{"has keys  of every name and purpose"}; !slices.Equal(got, want) {
		t.Errorf("a rule is gone: %q, want %q", got, want)
	}
}
