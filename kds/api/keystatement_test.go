package api

import (
	"encoding/json"
	"testing"
)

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
