package api

import (
	"encoding/json"
	"errors"
	"testing"
)

// With a nonce, a statement must be the answer to that nonce, and have the newest version.
func TestKeyStatementWithANonce(t *testing.T) {
	t.Parallel()
	s := newSigner(1)
	manifest, manifestErr := testManifest().Marshal()
	id, idErr := ClusterID(manifest, s.Public())
	policy, policyErr := PolicyHash("POLICY:1")
	if err := errors.Join(manifestErr, idErr, policyErr); err != nil {
		t.Fatal(err)
	}
	asked := PublicKeyRequest{Constraint: "POLICY:1", Nonce: ID{7}}
	for name, c := range map[string]struct {
		signedNonce, shownNonce   ID
		signedNewest, shownNewest uint64
		ok                        bool
	}{
		"the answer":               {ID{7}, ID{7}, 1, 1, true},
		"no nonce":                 {},
		"an earlier answer":        {ID{6}, ID{6}, 1, 1, false},
		"a replaced nonce":         {ID{6}, ID{7}, 1, 1, false},
		"an added nonce":           {ID{}, ID{7}, 0, 1, false},
		"an older version":         {ID{7}, ID{7}, 2, 2, false},
		"a lowered newest counter": {ID{7}, ID{7}, 2, 1, false},
	} {
		k := PublicKeyReply{
			Constraint: asked.Constraint, Version: Version{Generation: 1, Counter: 1}, ClusterID: id, PolicyHash: policy,
			Nonce: c.signedNonce, NewestCounter: c.signedNewest,
		}
		if err := k.Sign(s); err != nil {
			t.Fatal(err)
		}
		k.Nonce, k.NewestCounter = c.shownNonce, c.shownNewest
		statement := KeyStatement{Manifest: manifest, IdentityKey: s.Public(), Key: k}
		if _, err := statement.Verify(id, asked); (err == nil) != c.ok {
			t.Errorf("%s: got %v, want success: %t", name, err, c.ok)
		}
	}
}

// A key statement yields a key only if the pinned cluster signed it for exactly the requested key.
func TestKeyStatement(t *testing.T) {
	t.Parallel()
	manifest, err := testManifest().Marshal()
	if err != nil {
		t.Fatal(err)
	}
	s := newSigner(1)
	id, err := ClusterID(manifest, s.Public())
	if err != nil {
		t.Fatal(err)
	}
	policy, err := PolicyHash("C:ab")
	if err != nil {
		t.Fatal(err)
	}
	sign := func(realm string) []byte {
		k := PublicKeyReply{
			PublicKey: []byte("key"), Purpose: "x25519", Constraint: "C:ab", Name: "n", Realm: realm, Version: Version{Generation: 1, Counter: 1, GenerationID: ID{5}},
			ClusterID: id, Epoch: 2, PolicyHash: policy,
		}
		if err := k.Sign(s); err != nil {
			t.Fatal(err)
		}
		raw, err := json.Marshal(KeyStatement{Manifest: manifest, IdentityKey: s.Public(), Key: k})
		if err != nil {
			t.Fatal(err)
		}
		return raw
	}
	asked := PublicKeyRequest{Constraint: "C:ab", Name: "n", Purpose: "x25519", Version: Version{Generation: 1}}
	verify := func(raw []byte, change func(*KeyStatement), cluster ID, asked PublicKeyRequest) ([]byte, error) {
		var k KeyStatement
		if err := json.Unmarshal(raw, &k); err != nil {
			t.Fatal(err)
		}
		if change != nil {
			change(&k)
		}
		return k.Verify(cluster, asked)
	}
	raw := sign("production")
	if key, err := verify(raw, nil, id, asked); err != nil || string(key) != "key" {
		t.Fatalf("verify a genuine statement: got %q, %v; want its key", key, err)
	}
	for name, change := range map[string]func(*KeyStatement){
		"key": func(k *KeyStatement) { k.Key.PublicKey = []byte("own") }, "constraint": func(k *KeyStatement) { k.Key.Constraint = "C:cd" },
		"realm": func(k *KeyStatement) { k.Key.Realm = "x" }, "epoch": func(k *KeyStatement) { k.Key.Epoch++ }, "generation": func(k *KeyStatement) { k.Key.Version.GenerationID = ID{6} },
		"identity": func(k *KeyStatement) { k.IdentityKey = newSigner(2).Public() }, "manifest": func(k *KeyStatement) { k.Manifest = k.Manifest[:1] },
		"signer": func(k *KeyStatement) { _ = k.Key.Sign(newSigner(2)) }, "cluster": func(k *KeyStatement) { k.Key.ClusterID = ID{1} },
	} {
		if key, err := verify(raw, change, id, asked); err == nil {
			t.Errorf("with another %s: got %q, want an error", name, key)
		}
	}
	for name, other := range map[string]PublicKeyRequest{
		"constraint": {Constraint: "C:cd", Name: "n", Purpose: "x25519"}, "name": {Constraint: "C:ab", Name: "m", Purpose: "x25519"},
		"purpose": {Constraint: "C:ab", Name: "n", Purpose: "age"}, "generation": {Constraint: "C:ab", Name: "n", Purpose: "x25519", Version: Version{Generation: 2}},
	} {
		if key, err := verify(raw, nil, id, other); err == nil {
			t.Errorf("asked for another %s: got %q, want an error", name, key)
		}
	}
	if key, err := verify(raw, nil, ID{1}, asked); err == nil {
		t.Errorf("pinned another cluster: got %q, want an error", key)
	}
	if key, err := verify(sign("production-debug"), nil, id, asked); err == nil {
		t.Errorf("of debug enclaves: got %q, want an error", key)
	}
}
