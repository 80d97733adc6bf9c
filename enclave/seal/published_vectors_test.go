package seal

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"io"
	"strings"
	"testing"

	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/testing/formatvectors"
	"github.com/claviger/claviger/internal/workload/blobkey"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/derive"
	"github.com/claviger/claviger/policy"
)

// publishedBlob is a vector of docs/reference/vectors/blobs.json.
type publishedBlob struct {
	Comment         string            `json:"comment"`
	Expect          string            `json:"expect"`
	AdditionalData  formatvectors.Hex `json:"additional_data"`
	Parts           []blobPart        `json:"blob"`
	Key             formatvectors.Hex `json:"key"`
	BlobKey         formatvectors.Hex `json:"blob_key"`
	PlaintextSize   int               `json:"plaintext_size"`
	PlaintextSHA256 api.ID            `json:"plaintext_sha256"`
}

// blobPart is written as a hexadecimal string, or as a number of zero bytes.
type blobPart []byte

func (p *blobPart) UnmarshalJSON(raw []byte) error {
	var zeros int
	if json.Unmarshal(raw, &zeros) == nil {
		*p = make([]byte, zeros)
		return nil
	}
	return json.Unmarshal(raw, (*formatvectors.Hex)(p))
}

func (v *publishedBlob) blob() []byte {
	var blob []byte
	for _, part := range v.Parts {
		blob = append(blob, part...)
	}
	return blob
}

var errNoSuchRoot = errors.New("the cluster does not have this root")

// rootsCluster derives keys from the roots of a vector file. Like a node, it refuses a request that names another root.
type rootsCluster struct{ *formatvectors.Cluster }

func (c rootsCluster) Key(_ context.Context, req api.KeyRequest) (secret.Key, api.KeyReply, error) {
	version := req.Version
	if version.Generation > uint64(len(c.Roots)) {
		return secret.Key{}, api.KeyReply{}, errNoSuchRoot
	}
	root, err := secret.New(c.Roots[version.Generation-1])
	if err != nil {
		return secret.Key{}, api.KeyReply{}, err
	}
	rootID, err := root.Derive("claviger/root-id/v1", len(api.ID{}))
	if err != nil {
		return secret.Key{}, api.KeyReply{}, err
	}
	if !version.GenerationID.IsZero() && version.GenerationID != api.ID(rootID.Reveal()) {
		return secret.Key{}, api.KeyReply{}, errNoSuchRoot
	}
	constraint, err := policy.ParseConstraint(req.Constraint)
	if err != nil {
		return secret.Key{}, api.KeyReply{}, err
	}
	binding := derive.Constraint(req.Constraint)
	if id, governed := constraint.Governed(); governed {
		binding = derive.Policy(id)
	}
	key, err := c.EncryptionKey(binding, req.Name, version.Generation, version.Counter)
	return key, api.KeyReply{ClusterID: c.ClusterID, Version: version}, err
}

func TestPublishedVectors(t *testing.T) {
	t.Parallel()
	var file struct {
		Description string `json:"description"`
		formatvectors.Cluster
		Vectors []publishedBlob `json:"vectors"`
	}
	formatvectors.Read(t, "blobs.json", &file)
	if len(file.Vectors) < 31 {
		t.Fatalf("found %d vectors, want at least 31", len(file.Vectors))
	}

	keys := rootsCluster{&file.Cluster}
	failures := map[string]error{"format": ErrFormat, "root": errNoSuchRoot, "payload": ErrDamaged}
	for _, v := range file.Vectors {
		t.Run(v.Comment, func(t *testing.T) {
			sealer := newSealerFor(t, keys, v.blob())
			plaintext, err := sealer.Unseal(t.Context(), v.blob(), v.AdditionalData)
			streamed, streamErr := readAsStream(t.Context(), sealer, &v)
			want, fails := failures[v.Expect]
			if !fails && v.Expect != formatvectors.Success {
				t.Fatalf("unknown expectation %q", v.Expect)
			}
			if !errors.Is(err, want) {
				t.Fatalf("Unseal: error = %v, want %v", err, want)
			}
			if !errors.Is(streamErr, want) {
				t.Fatalf("Reader: error = %v, want %v", streamErr, want)
			}
			if fails {
				return
			}
			if len(plaintext) != v.PlaintextSize || sha256.Sum256(plaintext) != v.PlaintextSHA256 {
				t.Errorf("Unseal returned %d bytes with the SHA-256 %x, want %d with %s",
					len(plaintext), sha256.Sum256(plaintext), v.PlaintextSize, v.PlaintextSHA256)
			}
			if !bytes.Equal(streamed, plaintext) {
				t.Error("Reader and Unseal return different plaintexts")
			}
			checkSealing(t, keys, &v, plaintext)
		})
	}
}

// newSealerFor returns a sealer that accepts the constraint and the key name of a blob, if the blob has a valid header.
func newSealerFor(t *testing.T, keys Keys, blob []byte) *Sealer {
	t.Helper()
	config := Config{Keys: keys, Constraints: []string{"POLICY:" + strings.Repeat("5e", 32)}, Name: "orders/seal"}
	if header, err := Inspect(bytes.NewReader(blob)); err == nil {
		config.Constraints = []string{header.Constraint}
		config.Name = header.Name
	}
	sealer, err := New(config)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { sealer.Close() })
	return sealer
}

func readAsStream(ctx context.Context, sealer *Sealer, v *publishedBlob) ([]byte, error) {
	r, err := sealer.Reader(ctx, bytes.NewReader(v.blob()), v.AdditionalData)
	if err != nil {
		return nil, err
	}
	return io.ReadAll(r)
}

// checkSealing seals the plaintext again with the vector's salt, and compares the keys and the blob.
func checkSealing(t *testing.T, keys Keys, v *publishedBlob, plaintext []byte) {
	t.Helper()
	h, err := Inspect(bytes.NewReader(v.blob()))
	if err != nil {
		t.Fatal(err)
	}
	key, reply, err := keys.Key(t.Context(), api.KeyRequest{Constraint: h.Constraint, Name: h.Name, Version: h.Version})
	if err != nil {
		t.Fatal(err)
	}
	if !bytes.Equal(key.Reveal(), v.Key) {
		t.Errorf("key = %x, want %x", key.Reveal(), v.Key)
	}
	cached, err := blobkey.New(key, &reply)
	if err != nil {
		t.Fatal(err)
	}
	header := h.appendTo(nil)
	var blobKey [blobkey.Size]byte
	if !cached.Derive(&blobKey, header, v.AdditionalData) || !bytes.Equal(blobKey[:], v.BlobKey) {
		t.Errorf("blob key = %x, want %x", blobKey, v.BlobKey)
	}
	box, err := newBox(cached, header, v.AdditionalData)
	if err != nil {
		t.Fatal(err)
	}
	if !bytes.Equal(box.SealAll(header, plaintext), v.blob()) {
		t.Error("sealing with the same salt gives another blob")
	}
}
