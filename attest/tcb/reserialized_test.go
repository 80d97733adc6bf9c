package tcb

import (
	"bytes"
	"encoding/json"
	"errors"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"github.com/claviger/claviger/attest/vectortest"
)

// reserializeEnvelope decodes an envelope as caching services do and writes it again: keys in the order of the alphabet, indented.
func reserializeEnvelope(t testing.TB, raw []byte) []byte {
	t.Helper()
	var any map[string]any
	d := json.NewDecoder(bytes.NewReader(raw))
	d.UseNumber()
	if err := d.Decode(&any); err != nil {
		t.Fatal(err)
	}
	any["cachedAt"] = "2026-01-01" // a key of the service's own
	out, err := json.MarshalIndent(any, " ", "\t")
	if err != nil {
		t.Fatal(err)
	}
	return out
}

// ErrRewritten distinguishes a document that was only re-serialised from one that was forged.
func TestRewrittenIsNamed(t *testing.T) {
	t.Parallel()
	for name, body := range map[string]string{"tcbInfo": sgxBody, "enclaveIdentity": qeBody} {
		good := string(signEnvelope(t, name, body))
		var indented bytes.Buffer
		if err := json.Indent(&indented, []byte(good), "", "  "); err != nil {
			t.Fatal(err)
		}
		for kind, tc := range map[string]struct {
			raw       string
			rewritten bool
		}{
			"indented": {indented.String(), true},
			"escaped":  {strings.Replace(good, `"issueDate"`, `"issue\u0044ate"`, 1), true},
			"sorted":   {strings.Replace(good, dates, `"nextUpdate":"2026-01-31T00:00:00Z","issueDate":"2026-01-01T00:00:00Z"`, 1), true},
			"forged":   {strings.Replace(good, `"OutOfDate"`, `"UpToDate"`, 1), false},
		} {
			var err error
			if name == "tcbInfo" {
				_, err = VerifyInfo([]byte(tc.raw), &signer.PublicKey)
			} else {
				_, err = VerifyIdentity([]byte(tc.raw), &signer.PublicKey)
			}
			if !errors.Is(err, ErrSignature) || errors.Is(err, ErrRewritten) != tc.rewritten {
				t.Errorf("%s, %s: got %v, want ErrSignature (with ErrRewritten: %t)", name, kind, err, tc.rewritten)
			}
		}
	}
}

// Strict verification refuses a re-serialised document. Relaxed verification returns the same content as for the original.
func TestReserialized(t *testing.T) {
	t.Parallel()
	for _, body := range []string{sgxBody, tdxBody, v2Body} {
		good := signEnvelope(t, "tcbInfo", body)
		again := reserializeEnvelope(t, good)
		if _, err := VerifyInfo(again, &signer.PublicKey); err == nil {
			t.Error("strict verification accepted a re-serialised document")
		}
		want, err := VerifyInfo(good, &signer.PublicKey)
		if err != nil {
			t.Fatal(err)
		}
		for name, raw := range map[string][]byte{
			"untouched": good, "written again": again,
			"escapes":     []byte(strings.ReplaceAll(string(good), `"tcbDate"`, `"tcb\u0044ate"`)),
			"white space": []byte(strings.ReplaceAll(string(good), `:`, ": ")),
		} {
			if name == "white space" {
				raw = []byte(strings.ReplaceAll(string(good), `,"`, ",\n\""))
			}
			got, err := VerifyInfoReserialized(raw, &signer.PublicKey)
			if err != nil || !reflect.DeepEqual(got, want) {
				t.Errorf("%s: error = %v\n got %+v\nwant %+v", name, err, got, want)
			}
		}
	}
	good := signEnvelope(t, "enclaveIdentity", qeBody)
	want, err := VerifyIdentity(good, &signer.PublicKey)
	if err != nil {
		t.Fatal(err)
	}
	if got, err := VerifyIdentityReserialized(reserializeEnvelope(t, good), &signer.PublicKey); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("identity: %v", err)
	}
}

// Relaxed verification tolerates only a different serialisation, not changed content.
func TestReserializedRefuses(t *testing.T) {
	t.Parallel()
	good := string(reserializeEnvelope(t, signEnvelope(t, "tcbInfo", sgxBody)))
	for name, tc := range map[string]struct {
		old, with string
		want      error
	}{
		"status":               {`"OutOfDate"`, `"UpToDate"`, ErrSignature},
		"date":                 {`2026-01-31`, `2036-01-31`, ErrSignature},
		"key of one's own":     {`"tcbType"`, `"note": 1, "tcbType"`, ErrSignature},
		"key taken away":       {`"pceId": "0000",`, ``, ErrSignature},
		"second key":           {`"tcbType"`, `"tcbStatus": "UpToDate", "tcbType"`, ErrSignature},
		"repeated key":         {`"tcbType"`, `"fmspc": "000000000000", "tcbType"`, ErrFormat},
		"escaped repeated key": {`"tcbType"`, `"fmsp\u0063": "000000000000", "tcbType"`, ErrFormat},
		"letter case":          {`50806f`, `50806F`, ErrSignature},
		"case of a key":        {`"tcbType"`, `"TCBType"`, ErrSignature},
		"spelling of a number": {`"version": 3`, `"version": 3.0`, ErrSignature},
		"number as a string":   {`"version": 3`, `"version": "3"`, ErrSignature},
		"other document's key": {`"tcbInfo"`, `"enclaveIdentity"`, ErrFormat},
		"two documents":        {`"tcbInfo"`, `"tcbInfo": {}, "tcbInfo"`, ErrFormat},
		"no signature":         {`"signature"`, `"Signature"`, ErrFormat},
	} {
		raw := strings.Replace(good, tc.old, tc.with, 1)
		if raw == good {
			t.Errorf("%s: nothing changed", name)
		}
		if info, err := VerifyInfoReserialized([]byte(raw), &signer.PublicKey); !errors.Is(err, tc.want) || info != nil {
			t.Errorf("%s: got %v, want %v and no result", name, err, tc.want)
		}
		if id, err := VerifyIdentityReserialized([]byte(raw), &signer.PublicKey); err == nil || id != nil {
			t.Errorf("%s: taken as an identity", name)
		}
	}
	if info, err := VerifyInfoReserialized(make([]byte, maxDocument+1), &signer.PublicKey); !errors.Is(err, ErrFormat) || info != nil {
		t.Errorf("oversized: %v", err)
	}
	if info, err := VerifyInfoReserialized([]byte(good), nil); !errors.Is(err, ErrSignature) || info != nil {
		t.Errorf("no key: %v", err)
	}
}

// For every real document, the canonical form of a re-serialised copy is exactly the bytes that Intel signed.
func TestReserializedVectors(t *testing.T) {
	t.Parallel()
	names := vectortest.Glob(t, "collateral/*.json")
	for _, name := range names {
		raw := vectortest.Read(t, name)
		key := "tcbInfo"
		if bytes.Contains(raw[:30], []byte("enclaveIdentity")) {
			key = "enclaveIdentity"
		}
		original, _, err := new(decoder).splitEnvelope(raw, key)
		if err != nil {
			t.Fatal(err)
		}
		again, _, err := new(decoder).splitEnvelope(reserializeEnvelope(t, raw), key)
		if err != nil {
			t.Fatal(err)
		}
		if got := again.appendCompact(nil, true); !bytes.Equal(got, original.text) {
			t.Errorf("%s: the canonical form is not Intel's", filepath.Base(name))
		}
		if got := again.appendCompact(nil, false); bytes.Equal(got, original.text) && key == "tcbInfo" {
			t.Errorf("%s: alphabetical key order already gives Intel's bytes, so reordering was not tested", filepath.Base(name))
		}
	}
	t.Logf("%d documents written again are found to be Intel's", len(names))
}

// An unsigned document is never accepted, and the compact form of a value is unchanged by decoding and encoding it again.
func FuzzReserialized(f *testing.F) {
	for _, body := range []string{sgxBody, tdxBody, v2Body, qeBody} {
		f.Add([]byte(body))
	}
	f.Add([]byte(`{"a":["\u0001\"\\",-1.5e3,true,null,{}],"b":[]}`))
	f.Fuzz(func(t *testing.T, raw []byte) {
		if info, err := VerifyInfoReserialized(raw, &signer.PublicKey); err == nil || info != nil {
			t.Fatal("accepted an envelope that nobody signed")
		}
		v, err := new(decoder).decode(raw)
		if err != nil {
			return
		}
		for _, ordered := range []bool{false, true} {
			form := v.appendCompact(nil, ordered)
			again, err := new(decoder).decode(form)
			if err != nil {
				t.Fatalf("%q is written as %q: %v", raw, form, err)
			}
			if second := again.appendCompact(nil, ordered); !bytes.Equal(second, form) {
				t.Fatalf("%q is written as %q and then as %q", raw, form, second)
			}
		}
	})
}
