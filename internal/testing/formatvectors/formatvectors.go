// Package formatvectors reads the published test vectors of docs/reference/formats.md. Each format is tested beside the code
// that implements it.
package formatvectors

import (
	"bytes"
	"encoding/hex"
	"encoding/json"
	"os"
	"path/filepath"
	"testing"

	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/derive"
)

// Success is the value of "expect" in a vector that must be accepted.
const Success = "success"

// Path returns the path of a vector file. It searches upwards from the working directory, which is the package under test.
func Path(t testing.TB, name string) string {
	t.Helper()
	dir, err := os.Getwd()
	if err != nil {
		t.Fatal(err)
	}
	for {
		vectors := filepath.Join(dir, "docs", "reference", "vectors")
		if _, err := os.Stat(vectors); err == nil {
			return filepath.Join(vectors, name)
		}
		if dir == filepath.Dir(dir) {
			t.Fatal("no parent of the working directory has docs/reference/vectors")
		}
		dir = filepath.Dir(dir)
	}
}

// Read decodes a vector file. It fails if the file has a field that the test does not declare.
func Read(t testing.TB, name string, into any) {
	t.Helper()
	raw, err := os.ReadFile(Path(t, name))
	if err != nil {
		t.Fatal(err)
	}
	decoder := json.NewDecoder(bytes.NewReader(raw))
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(into); err != nil {
		t.Fatalf("decode %s: %v", name, err)
	}
}

// Hex is a byte string that JSON holds in hexadecimal.
type Hex []byte

// UnmarshalText implements encoding.TextUnmarshaler.
func (h *Hex) UnmarshalText(text []byte) (err error) {
	*h, err = hex.DecodeString(string(text))
	return err
}

// Cluster is the part of a vector file from which its keys are derived.
type Cluster struct {
	ClusterID api.ID       `json:"cluster_id"`
	Realm     derive.Realm `json:"realm"`
	Roots     []Hex        `json:"roots"`
}

// EncryptionKey derives a key of the purpose aes-256 from the root of a generation, which must exist.
func (c *Cluster) EncryptionKey(binding derive.Binding, name string, generation, counter uint64) (secret.Key, error) {
	root, err := secret.New(c.Roots[generation-1])
	if err != nil {
		return secret.Key{}, err
	}
	params := derive.Params{Realm: c.Realm, Binding: binding, Name: name, Purpose: derive.AES256, Counter: counter}
	return derive.Key(root, c.ClusterID, params)
}
