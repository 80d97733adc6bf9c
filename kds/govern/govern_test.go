package govern_test

import (
	"bytes"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"io"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hiddeco/sshsig"
	"golang.org/x/crypto/ssh"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/govern/governtest"
)

var alice, bob = governtest.New(1), governtest.New(2)

func productID(n uint16) *uint16 { return &n }

var signer, enclave = strings.Repeat("5a", 32), strings.Repeat("ee", 32)

func newDocument(change ...func(*govern.Document)) *govern.Document {
	d := &govern.Document{Policy: "acme/orders", Allow: []govern.Alternative{{SGX: &govern.SGX{Signer: signer, Product: productID(0), MinSVN: 2}}},
		Approvers: govern.Approvers{Threshold: 1, Keys: []string{alice.Text(), bob.Text()}}}
	for _, f := range change {
		f(d)
	}
	return d
}

// Normal maps different spellings of a document to one canonical form.
func TestNormalGivesOneCanonicalForm(t *testing.T) {
	t.Parallel()
	written := newDocument(func(d *govern.Document) {
		d.Allow[0].SGX.Signer = " 0x" + strings.ToUpper(signer)
		d.Allow[0].TCB = &govern.TCB{Accept: []string{}}
		d.Allow = append(d.Allow, govern.Alternative{TDX: &govern.TDX{MRTD: strings.ToUpper(strings.Repeat("ab", 48)), FirmwareOnly: true}})
		d.Keys = []govern.KeyRule{}
		d.Approvers.Keys[0] = "  " + alice.Text() + "   Alice  in Ålesund\n"
	})
	n, err := written.Normal()
	if err != nil {
		t.Fatal(err)
	}
	want := newDocument(func(d *govern.Document) {
		d.Allow = append(d.Allow, govern.Alternative{TDX: &govern.TDX{MRTD: strings.Repeat("ab", 48), FirmwareOnly: true}})
		d.Approvers.Keys[0] = alice.Text() + " Alice in Ålesund"
	})
	a, b := marshalCreation(t, n), marshalCreation(t, want)
	if !bytes.Equal(a, b) {
		t.Errorf("written as\n%s\nwant\n%s", a, b)
	}
	if again, err := n.Normal(); err != nil || !bytes.Equal(marshalCreation(t, again), a) {
		t.Errorf("normalize a normal document: error %v, want the same document", err)
	}
}

func marshalCreation(t testing.TB, d *govern.Document) []byte {
	t.Helper()
	text, err := (&govern.Statement{Claviger: govern.Label, Kind: govern.Create, Cluster: api.ID{1}, Document: d}).Marshal()
	if err != nil {
		t.Fatal(err)
	}
	return text
}

// Each mistake in a document is refused with a message that locates it.
func TestDocumentRefusals(t *testing.T) {
	t.Parallel()
	td := func(change func(*govern.TDX)) func(*govern.Document) {
		return func(d *govern.Document) {
			x := &govern.TDX{MRTD: strings.Repeat("ab", 48), RTMR1: strings.Repeat("01", 48), RTMR2: strings.Repeat("02", 48)}
			change(x)
			d.Allow = []govern.Alternative{{TDX: x}}
		}
	}
	for _, tc := range []struct {
		name  string
		spoil func(*govern.Document)
		want  string
	}{
		{"no team", func(d *govern.Document) { d.Policy = "orders" }, "policy: "},
		{"a name of three parts", func(d *govern.Document) { d.Policy = "acme/orders/eu" }, "policy: "},
		{"capitals", func(d *govern.Document) { d.Policy = "Acme/orders" }, "policy: "},
		{"freshness", func(d *govern.Document) { d.Freshness = "always" }, "write channel or key"},
		{"no code", func(d *govern.Document) { d.Allow[0].SGX = nil }, "alternative 1: name the code"},
		{"two kinds at once", func(d *govern.Document) { d.Allow[0].TDX = &govern.TDX{} }, "two alternatives"},
		{"a signer without a product", func(d *govern.Document) { d.Allow[0].SGX.Product = nil }, "add product"},
		{"an enclave and a signer", func(d *govern.Document) { d.Allow[0].SGX.Enclave = enclave }, "enclave names one build"},
		{"a short signer", func(d *govern.Document) { d.Allow[0].SGX.Signer = "5a" }, "exactly 64 hexadecimal digits"},
		{"the same twice", func(d *govern.Document) { d.Allow = append(d.Allow, d.Allow[0]) }, "alternatives 1 and 2 are the same"},
		{"firmware alone", td(func(x *govern.TDX) { x.RTMR2 = "" }), "MRTD measures firmware only"},
		{"firmware alone, accepted without need", td(func(x *govern.TDX) { x.FirmwareOnly = true }), "pin the kernel already"},
		{"no firmware", td(func(x *govern.TDX) { x.MRTD = "" }), "name the code"},
		{"a status that cannot be accepted", func(d *govern.Document) { d.Allow[0].TCB = &govern.TCB{Accept: []string{"Revoked"}} }, "accept: "},
		{"an advisory that is none", func(d *govern.Document) { d.Allow[0].TCB = &govern.TCB{Advisories: []string{"INTEL-SA-1"}} }, "ADVISORY"},
		{"an age in hours", func(d *govern.Document) { d.Allow[0].TCB = &govern.TCB{MaxAge: "PT4H"} }, "EXPIRE"},
		{"a star in the middle", func(d *govern.Document) { d.Keys = []govern.KeyRule{{Name: "d*b"}} }, "rule 1"},
		{"no purpose", func(d *govern.Document) { d.Keys = []govern.KeyRule{{Name: "db", Purposes: []string{"rsa"}}} }, "rule 1: purposes"},
		{"no approvers", func(d *govern.Document) { d.Approvers.Keys = nil }, "approvers"},
		{"more than there are", func(d *govern.Document) { d.Approvers.Threshold = 3 }, "approvers.threshold: 3 of 2 keys"},
		{"one person twice", func(d *govern.Document) { d.Approvers.Keys[1] = alice.Text() + " me again" }, "approvers.keys"},
		{"a hidden character", func(d *govern.Document) { d.Approvers.Keys[1] += " a\u202eb" }, "comment"},
		{"options", func(d *govern.Document) { d.Approvers.Keys[1] = "no-pty " + d.Approvers.Keys[1] }, "options"},
		{"a certificate", func(d *govern.Document) { d.Approvers.Keys[1] = newSSHCertificate(t) }, "entry 2"},
	} {
		if _, err := newDocument(tc.spoil).Normal(); !errors.Is(err, govern.ErrDocument) || !strings.Contains(err.Error(), tc.want) {
			t.Errorf("%s: %v, want %q", tc.name, err, tc.want)
		}
	}
}

// newSSHCertificate returns an SSH certificate. Policies refuse these, because its CA could later certify somebody else.
func newSSHCertificate(t *testing.T) string {
	t.Helper()
	_, private, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	ca, err := ssh.NewSignerFromSigner(private)
	if err != nil {
		t.Fatal(err)
	}
	c := &ssh.Certificate{Key: ca.PublicKey(), CertType: ssh.UserCert, ValidPrincipals: []string{"alice"}, ValidBefore: ssh.CertTimeInfinity}
	if err := c.SignCert(rand.Reader, ca); err != nil {
		t.Fatal(err)
	}
	return strings.TrimSpace(string(ssh.MarshalAuthorizedKey(c)))
}

// A minimum SVN can never be lowered, not even through an intermediate document that omits the product.
func TestRatchet(t *testing.T) {
	t.Parallel()
	at := func(svn uint16) *govern.Document {
		return newDocument(func(d *govern.Document) { d.Allow[0].SGX.MinSVN = svn })
	}
	none := newDocument(func(d *govern.Document) { d.Allow = nil })
	loose := newDocument(func(d *govern.Document) {
		d.Allow[0].SGX.MinSVN = 9
		d.Allow = append(d.Allow, govern.Alternative{SGX: &govern.SGX{Signer: signer, Product: productID(0), MinSVN: 1}, TCB: &govern.TCB{Accept: []string{"UpToDate"}}})
	})
	guests := func(svn uint16) *govern.Document {
		return newDocument(func(d *govern.Document) {
			d.Allow = []govern.Alternative{{SNP: &govern.SNP{IDKey: strings.Repeat("a1", 48), MinGuestSVN: svn, KernelHashes: true}}}
		})
	}
	for name, tc := range map[string]struct {
		versions []*govern.Document
		want     error
	}{
		"of guests, it falls after a pause": {[]*govern.Document{guests(3), none, guests(2)}, govern.ErrRatchet},
		"of guests, it rises":               {[]*govern.Document{guests(2), none, guests(3)}, nil},
		"it rises":                          {[]*govern.Document{at(2), at(3), at(3)}, nil},
		"it falls":                          {[]*govern.Document{at(3), at(2)}, govern.ErrRatchet},
		"it falls after a pause":            {[]*govern.Document{at(3), none, at(2)}, govern.ErrRatchet},
		"it returns":                        {[]*govern.Document{at(3), none, at(3)}, nil},
		"one alternative is low":            {[]*govern.Document{at(3), loose}, govern.ErrRatchet},
		"the lowest one counts":             {[]*govern.Document{loose, at(1)}, nil},
	} {
		var old *govern.Document
		var floors []govern.Floor
		var err error
		for _, d := range tc.versions {
			if floors, err = d.Follow(old, floors); err != nil {
				break
			}
			old = d
		}
		if !errors.Is(err, tc.want) {
			t.Errorf("%s: %v, want %v", name, err, tc.want)
		}
	}
}

// A security key's signature is valid only if its user presence flag (the touch) is set.
func TestSecurityKeys(t *testing.T) {
	t.Parallel()
	text := []byte("what was read")
	private := ed25519.NewKeyFromSeed(make([]byte, 32))
	wire := ssh.Marshal(struct {
		Type        string
		Key         []byte
		Application string
	}{ssh.KeyAlgoSKED25519, private.Public().(ed25519.PublicKey), "ssh:"})
	key, err := ssh.ParsePublicKey(wire)
	if err != nil {
		t.Fatal(err)
	}
	signed := func(flags byte) []byte {
		s, err := sshsig.Sign(bytes.NewReader(text), fakeSecurityKey{key, private, flags}, sshsig.HashSHA512, govern.Namespace)
		if err != nil {
			t.Fatal(err)
		}
		return s.Marshal()
	}
	if who, err := govern.Verify(text, signed(1)); err != nil || !bytes.Equal(who.Wire, wire) {
		t.Errorf("with a touch: got %v, want the key as the signer", err)
	}
	if _, err := govern.Verify(text, signed(0)); !errors.Is(err, govern.ErrSignature) {
		t.Errorf("without a touch: got %v, want ErrSignature", err)
	}
}

// fakeSecurityKey is a security key, in software.
type fakeSecurityKey struct {
	public  ssh.PublicKey
	private ed25519.PrivateKey
	flags   byte
}

func (k fakeSecurityKey) PublicKey() ssh.PublicKey { return k.public }

func (k fakeSecurityKey) Sign(_ io.Reader, data []byte) (*ssh.Signature, error) {
	application, message := sha256.Sum256([]byte("ssh:")), sha256.Sum256(data)
	rest := []byte{k.flags, 0, 0, 0, 7}
	return &ssh.Signature{Format: ssh.KeyAlgoSKED25519, Blob: ed25519.Sign(k.private, slices.Concat(application[:], rest, message[:])), Rest: rest}, nil
}

// What ssh-keygen signs is what the cluster accepts, as a file and as its content.
func TestSSHKeygen(t *testing.T) {
	t.Parallel()
	program, err := exec.LookPath("ssh-keygen")
	if err != nil {
		t.Skip("ssh-keygen is not installed")
	}
	text := marshalCreation(t, newDocument())
	for _, kind := range []string{"ed25519", "ecdsa"} {
		file := filepath.Join(t.TempDir(), kind)
		if out, err := exec.CommandContext(t.Context(), program, "-q", "-t", kind, "-N", "", "-f", file).CombinedOutput(); err != nil {
			t.Fatalf("generate a key with ssh-keygen: %v: %s", err, out)
		}
		sign := exec.CommandContext(t.Context(), program, "-Y", "sign", "-n", govern.Namespace, "-f", file)
		sign.Stdin = bytes.NewReader(text)
		armored, err := sign.Output()
		if err != nil {
			t.Fatal(err)
		}
		signature, err := govern.ParseSignature(armored)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := govern.Verify(text, signature); err != nil {
			t.Errorf("%s: got %v, want success", kind, err)
		}
		if _, err := govern.Verify(append(text, '\n'), signature); !errors.Is(err, govern.ErrSignature) {
			t.Errorf("%s: another text: got %v, want ErrSignature", kind, err)
		}
	}
}

func TestSignatureRefusals(t *testing.T) {
	t.Parallel()
	text := []byte("what was read")
	good := alice.Sign(govern.Namespace, text)
	for name, raw := range map[string][]byte{
		"nothing": nil, "cut": good[:len(good)-1], "something left over": append(bytes.Clone(good), 0), "no signature": []byte("SSHSIG"),
		"for files": alice.Sign("file", text), "of another text": alice.Sign(govern.Namespace, text[1:]), "too long": make([]byte, govern.MaxSignature+1),
	} {
		if _, err := govern.Verify(text, raw); !errors.Is(err, govern.ErrSignature) {
			t.Errorf("%s: got %v, want ErrSignature", name, err)
		}
	}
}

// ReadStatement recovers the signed text from a statement that an editor or a mail program has reformatted.
func TestStatementsAsTheyAreSaved(t *testing.T) {
	t.Parallel()
	text := marshalCreation(t, newDocument())
	var compact bytes.Buffer
	if err := json.Compact(&compact, text); err != nil {
		t.Fatal(err)
	}
	for name, raw := range map[string][]byte{
		"unchanged": text, "line ends of Windows": bytes.ReplaceAll(text, []byte("\n"), []byte("\r\n")), "one line": compact.Bytes(),
		"a mark in front": append([]byte("\ufeff"), text...), "no last line end": bytes.TrimSpace(text), "fenced": slices.Concat([]byte("```json\n"), text, []byte("```\n")),
	} {
		s, signed, err := govern.ReadStatement(raw)
		if err != nil || !bytes.Equal(signed, text) || s.Kind != govern.Create {
			t.Errorf("%s: got %q, %v; want the original text", name, signed, err)
		}
	}
	if _, _, err := govern.ReadStatement(bytes.Replace(text, []byte("{"), []byte(`{"more": 1,`), 1)); !errors.Is(err, govern.ErrStatement) {
		t.Errorf("an unknown member: got %v, want ErrStatement", err)
	}
}

func TestStatements(t *testing.T) {
	t.Parallel()
	text := marshalCreation(t, newDocument(func(d *govern.Document) { d.Approvers.Keys[0] = alice.Text() + " Alice" }))
	for name, other := range map[string][]byte{
		"not in UTF-8": bytes.Replace(text, []byte("Alice"), []byte("Al\xffce"), 1),
		"in one line":  bytes.ReplaceAll(text, []byte("\n"), nil), "with a byte-order mark": append([]byte("\ufeff"), text...),
		"with CR LF": bytes.ReplaceAll(text, []byte("\n"), []byte("\r\n")), "with an unknown member": bytes.Replace(text, []byte(`"kind"`), []byte(`"x": 1, "kind"`), 1),
		"with a null": bytes.Replace(text, []byte(`"kind"`), []byte(`"after": null, "kind"`), 1),
	} {
		if _, err := govern.Parse(other); !errors.Is(err, govern.ErrStatement) {
			t.Errorf("%s: got %v, want ErrStatement", name, err)
		}
	}
	s := &govern.Statement{Expires: "2027-01-15"}
	day := func(text string) time.Time {
		at, err := time.Parse(time.RFC3339, text)
		if err != nil {
			t.Fatal(err)
		}
		return at
	}
	if s.Expired(day("2027-01-15T23:59:59Z")) || !s.Expired(day("2027-01-16T00:00:00Z")) || s.Expired(day("2027-01-16T00:30:00+01:00")) {
		t.Error("the statement does not expire at the end of 2027-01-15 UTC")
	}
	if s.TooLong(day("2026-11-01T00:00:00Z")) || !s.TooLong(day("2026-10-01T00:00:00Z")) {
		t.Error("TooLong must accept 75 days before the expiry, and reject 106")
	}
}

// Any statement that parses encodes to the same bytes again, and a valid document in it is already normal.
func FuzzParse(f *testing.F) {
	f.Add(marshalCreation(f, newDocument()))
	f.Add([]byte(`{"claviger":"claviger/policy/v1"}`))
	f.Fuzz(func(t *testing.T, raw []byte) {
		s, err := govern.Parse(raw)
		if err != nil {
			return
		}
		again, err := s.Marshal()
		if err != nil || !bytes.Equal(raw, again) {
			t.Fatalf("%q has another text %q, %v", raw, again, err)
		}
		if s.Document == nil {
			return
		}
		if n, err := s.Document.Normal(); err == nil && s.Document.Check() == nil && !bytes.Equal(marshalCreation(t, n), marshalCreation(t, s.Document)) {
			t.Fatalf("%q has another normal form", raw)
		}
	})
}
