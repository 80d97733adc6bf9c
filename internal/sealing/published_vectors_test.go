package sealing

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"strings"
	"testing"

	"github.com/claviger/claviger/enclave/seal"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/testing/formatvectors"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/derive"
)

// publishedStates is docs/reference/vectors/states.json.
type publishedStates struct {
	Description string `json:"description"`
	formatvectors.Cluster
	Vectors []struct {
		Comment  string            `json:"comment"`
		Expect   string            `json:"expect"`
		Blob     formatvectors.Hex `json:"blob"`
		Version  uint64            `json:"version"`
		Previous api.ID            `json:"previous"`
		Name     string            `json:"name"`
		Receipt  formatvectors.Hex `json:"receipt"`
		Digest   api.ID            `json:"digest"`
		Data     formatvectors.Hex `json:"data"`
	} `json:"vectors"`
}

// Key implements seal.Keys for the one policy of the vectors.
func (f *publishedStates) Key(_ context.Context, req api.KeyRequest) (secret.Key, api.KeyReply, error) {
	policy := derive.Policy([32]byte(bytes.Repeat([]byte{0x5e}, 32)))
	key, err := f.EncryptionKey(policy, req.Name, req.Version.Generation, req.Version.Counter)
	return key, api.KeyReply{ClusterID: f.ClusterID, Version: req.Version}, err
}

func TestPublishedVectors(t *testing.T) {
	t.Parallel()
	var file publishedStates
	formatvectors.Read(t, "states.json", &file)
	if len(file.Vectors) < 19 {
		t.Fatalf("found %d vectors, want at least 19", len(file.Vectors))
	}
	sealer, err := seal.New(seal.Config{Keys: &file, Constraints: []string{"POLICY:" + strings.Repeat("5e", 32)}, Name: "orders/seal"})
	if err != nil {
		t.Fatal(err)
	}
	defer sealer.Close()

	failures := map[string]error{"format": seal.ErrFormat, "payload": seal.ErrDamaged}
	for _, v := range file.Vectors {
		var data []byte
		h, size, err := parseStateHeader(v.Blob)
		if err == nil {
			data, err = sealer.Unseal(t.Context(), v.Blob[size:], v.Blob[:size])
		}
		if want := failures[v.Expect]; !errors.Is(err, want) {
			t.Errorf("%s: error = %v, want %v", v.Comment, err, want)
		}
		if err != nil {
			continue
		}
		want := stateHeader{version: v.Version, previous: v.Previous, name: v.Name, receipt: v.Receipt}
		if header := v.Blob[:size]; !bytes.Equal(h.marshal(), header) || !bytes.Equal(want.marshal(), header) {
			t.Errorf("%s: got the header %+v, want %+v", v.Comment, h, want)
		}
		if !bytes.Equal(data, v.Data) || sha256.Sum256(v.Blob) != v.Digest {
			t.Errorf("%s: the data or the digest differs", v.Comment)
		}
	}
}
