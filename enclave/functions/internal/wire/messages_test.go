package wire

import (
	"bytes"
	"crypto/ed25519"
	"encoding/hex"
	"errors"
	"strings"
	"testing"
)

// The fast path accepts a string only if a JSON parser would read the same bytes from it.
func TestPlainText(t *testing.T) {
	t.Parallel()
	for raw, want := range map[string]struct {
		text, rest string
		ok         bool
	}{
		`"a ~"rest`: {"a ~", "rest", true}, `""`: {"", "", true},
		`"a\n"`: {}, "\"a\nb\"": {}, "\"\x7f\"": {}, `"ü"`: {}, `"open`: {}, `a"b"`: {}, "": {},
	} {
		text, rest, ok := cutPlainString([]byte(raw))
		if ok != want.ok || string(text) != want.text || string(rest) != want.rest {
			t.Errorf("cutPlainString(%q) = %q, %q, %t, want %+v", raw, text, rest, ok, want)
		}
	}
}

const testRuntime = "S:4924 PROD:1"

// TestKnownAnswers pins what is hashed and signed. A change would break every existing project.
func TestKnownAnswers(t *testing.T) {
	t.Parallel()
	owner := ed25519.NewKeyFromSeed(bytes.Repeat([]byte{1}, 32))
	id, err := ProjectIDOf(owner.Public().(ed25519.PublicKey), "demo")
	if err != nil {
		t.Fatal(err)
	}
	d, err := SignDeployment(owner, "demo", testRuntime, []byte("export function f(){}"), 3)
	if err != nil {
		t.Fatal(err)
	}
	for name, c := range map[string][2]string{
		"project id": {id.String(), "1907faa57f6e6f2c4c0c62c368d8d76890ebafa5964dcc79fbd7f83440af1571"},
		"code hash":  {d.CodeHash.String(), "477a7c1f2f0682f677045a5601559f2efe55a76584a9f320c8e01b596a7d4cb7"},
		"signature": {hex.EncodeToString(d.Signature), "1615d7b4152ca55a0b16a00b6ee47129283390cfb1be917d8be82949730df494" +
			"d31d13e3b90a0b075c995e141aa894a8865ce79af69fbc7c3b89c066dcbcda07"},
	} {
		if c[0] != c[1] {
			t.Errorf("%s: %s, want %s", name, c[0], c[1])
		}
	}
	if refused := VerifyDeployment(&d, id, testRuntime, []byte("export function f(){}")); refused != nil {
		t.Errorf("VerifyDeployment refused the known deployment: %v", refused)
	}
}

func TestIDsParseStrictly(t *testing.T) {
	t.Parallel()
	good := HashCode(nil).String()
	if h, err := ParseCodeHash(good); err != nil || h.String() != good {
		t.Errorf("round trip: %v", err)
	}
	for _, bad := range []string{"", good[1:], good + "0", strings.ToUpper(good), strings.Repeat("g", 64), " " + good[1:]} {
		if _, err := ParseCodeHash(bad); !errors.Is(err, ErrFormat) {
			t.Errorf("ParseCodeHash(%q): %v, want ErrFormat", bad, err)
		}
		if _, err := ParseProjectID(bad); !errors.Is(err, ErrFormat) {
			t.Errorf("ParseProjectID(%q): %v, want ErrFormat", bad, err)
		}
	}
	pub := make(ed25519.PublicKey, ed25519.PublicKeySize)
	for _, name := range []string{"", strings.Repeat("n", MaxName+1)} {
		if _, err := ProjectIDOf(pub, name); !errors.Is(err, ErrFormat) {
			t.Errorf("a name of %d bytes: %v, want ErrFormat", len(name), err)
		}
	}
	if _, err := ProjectIDOf(nil, "p"); !errors.Is(err, ErrFormat) {
		t.Errorf("no key: %v, want ErrFormat", err)
	}
}

func TestDecodeIsStrict(t *testing.T) {
	t.Parallel()
	good, err := Codec.Marshal(CallMessage{Args: []byte("[]")})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := Decode[CallMessage](good); err != nil {
		t.Fatal(err)
	}
	// good[0] is the CBOR map's header, so adding 1 to it announces one more entry.
	for name, raw := range map[string][]byte{
		"nil": nil, "trailing": append(bytes.Clone(good), 0), "cut": good[:len(good)-1],
		"an empty map":   {0xa0},
		"unknown key":    append([]byte{good[0] + 1}, append(bytes.Clone(good[1:]), 0x0f, 0x01)...),
		"repeated key":   append([]byte{good[0] + 1}, append(bytes.Clone(good[1:]), 0x03, 0x40)...),
		"a long length":  bytes.Replace(good, []byte{0x03, 0x42}, []byte{0x03, 0x58, 0x02}, 1),
		"indefinite map": append(append([]byte{0xbf}, good[1:]...), 0xff),
	} {
		if m, err := Decode[CallMessage](raw); !errors.Is(err, ErrFormat) {
			t.Errorf("%s: %+v, %v, want ErrFormat", name, m, err)
		}
	}
}

func FuzzParseDocument(f *testing.F) {
	f.Add([]byte(`{"request":"AA==","code_hash":"00"}`))
	f.Add([]byte(`{"request":"\u0041","code_hash":""} `))
	for _, odd := range []string{
		`{"request":"a","request":"b"}`, `{"request":"a","code_hash":"b",}`, `{"request":"a","code_hash":"b"}x`, `{"request":"a","code_hash":"b"`, `{"request" :"a","code_hash":"b"}`,
		"{\"code_hash\":\"b\",\"request\":\"a\"}\n", "{\"request\":\"a\x01\",\"code_hash\":\"\"}", `{"request":"é","code_hash":"b"}`, `{"request":"a\"","code_hash":"b"}`,
	} {
		f.Add([]byte(odd))
	}
	f.Fuzz(func(t *testing.T, raw []byte) {
		var a, b string
		err := ParseDocument(raw, map[string]*string{"request": &a, "code_hash": &b}, false)
		if err == nil && len(raw) < 29 {
			t.Fatalf("%q was accepted, but is too short to have both members", raw)
		}
		var x, y string
		if members := map[string]*string{"request": &x, "code_hash": &y}; parsePlain(raw, members) {
			if err := parseAny(raw, members, false); err != nil || x != a || y != b {
				t.Fatalf("the fast and the general parser disagree on %q: %v", raw, err)
			}
		} else if x != "" || y != "" {
			t.Fatalf("the fast parser rejected %q, but set a member", raw)
		}
		var c, d string
		if open := ParseDocument(raw, map[string]*string{"request": &c, "code_hash": &d}, true); err == nil && (open != nil || a != c || b != d) {
			t.Fatalf("%q parses differently when unknown members are allowed: %v", raw, open)
		}
	})
}

func FuzzDecode(f *testing.F) {
	for _, v := range []any{CallMessage{Args: []byte("[]")}, DeployMessage{Code: []byte("x")}, ReplyMessage{Code: CodeScript, Logs: []LogMessage{{"log", "x"}}}} {
		raw, err := Codec.Marshal(v)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(raw)
	}
	f.Fuzz(func(t *testing.T, raw []byte) {
		if m, err := Decode[CallMessage](raw); err == nil {
			checkCanonicalEncoding(t, raw, m)
		}
		if m, err := Decode[DeployMessage](raw); err == nil {
			checkCanonicalEncoding(t, raw, m)
			_ = VerifyDeployment(&m.Deployment, ProjectID{}, testRuntime, m.Code)
		}
		if m, err := Decode[ReplyMessage](raw); err == nil {
			checkCanonicalEncoding(t, raw, m)
		}
	})
}

func checkCanonicalEncoding(t *testing.T, raw []byte, m any) {
	t.Helper()
	if again, err := Codec.Marshal(m); err != nil || !bytes.Equal(again, raw) {
		t.Fatalf("a decoded message encodes to different bytes (error: %v)", err)
	}
}
