// Command vectors runs a release's copy of docs/reference/vectors through the public packages: blobs, wrapped roots and records.
package main

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/claviger/claviger/enclave/seal"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/kds"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/derive"
	"github.com/claviger/claviger/policy"
)

func main() {
	dir := os.Args[2]
	err := errors.Join(
		checkFile(dir, "blobs.json", checkBlob),
		checkFile(dir, "roots.json", checkRoots),
		checkFile(dir, "records.json", checkRecord),
	)
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

// file has the members of all vector files.
type file struct {
	ClusterID api.ID            `json:"cluster_id"`
	Realm     derive.Realm      `json:"realm"`
	Roots     []octets          `json:"roots"`
	Files     map[string]octets `json:"files"`
	Vectors   []vector          `json:"vectors"`
}

type vector struct {
	Comment string `json:"comment"`
	Expect  string `json:"expect"` // empty in a file without failing cases

	Blob            []octets `json:"blob"`
	AdditionalData  octets   `json:"additional_data"`
	PlaintextSHA256 api.ID   `json:"plaintext_sha256"`

	IdentityKey octets   `json:"identity_key"`
	Shares      []octets `json:"shares"`
	Wrapped     string   `json:"wrapped"`
	RootIDs     []api.ID `json:"root_ids"`

	Record  octets `json:"record"`
	Opening api.ID `json:"opening"`
	Leaf    api.ID `json:"leaf"`
}

// octets is written as a hexadecimal string, or as a number of zero bytes.
type octets []byte

func (o *octets) UnmarshalJSON(raw []byte) (err error) {
	var zeros int
	if json.Unmarshal(raw, &zeros) == nil {
		*o = make([]byte, zeros)
		return nil
	}
	*o, err = hex.DecodeString(strings.Trim(string(raw), `"`))
	return err
}

var errNoSuchRoot = errors.New("the cluster does not have this root")

// failures has the error for each value of "expect", except for success.
var failures = map[string]error{
	"format":   seal.ErrFormat,
	"root":     errNoSuchRoot,
	"payload":  seal.ErrDamaged,
	"shares":   kds.ErrShares,
	"wrapped":  kds.ErrWrapped,
	"identity": kds.ErrSecrets,
}

func checkFile(dir, name string, check func(*file, *vector) error) error {
	raw, err := os.ReadFile(filepath.Join(dir, name))
	if err != nil {
		return err
	}
	var f file
	if err := json.Unmarshal(raw, &f); err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	if len(f.Vectors) == 0 {
		return fmt.Errorf("%s has no vectors", name)
	}
	for i, v := range f.Vectors {
		want := failures[v.Expect]
		if err := check(&f, &v); !errors.Is(err, want) {
			return fmt.Errorf("%s, vector %d (%s): got the error %v, want %v", name, i, v.Comment, err, want)
		}
	}
	return nil
}

func checkBlob(f *file, v *vector) error {
	blob := slices.Concat(v.Blob...)
	config := seal.Config{Keys: f, Constraints: []string{"POLICY:" + strings.Repeat("5e", 32)}, Name: "orders/seal"}
	if header, err := seal.Inspect(bytes.NewReader(blob)); err == nil {
		config.Constraints = []string{header.Constraint}
		config.Name = header.Name
	}
	sealer, err := seal.New(config)
	if err != nil {
		return err
	}
	defer sealer.Close()
	plaintext, err := sealer.Unseal(context.Background(), blob, v.AdditionalData)
	if err != nil {
		return err
	}
	if sha256.Sum256(plaintext) != v.PlaintextSHA256 {
		return errors.New("the plaintext differs")
	}
	return nil
}

// Key derives a key from the file's roots. Like a node, it refuses a request that names another root.
func (f *file) Key(_ context.Context, req api.KeyRequest) (key secret.Key, _ api.KeyReply, _ error) {
	reply := api.KeyReply{ClusterID: f.ClusterID, Version: req.Version}
	if req.Version.Generation > uint64(len(f.Roots)) {
		return key, reply, errNoSuchRoot
	}
	root, err := secret.New(f.Roots[req.Version.Generation-1])
	if err != nil {
		return key, reply, err
	}
	rootID, err := root.Derive("claviger/root-id/v1", len(api.ID{}))
	if err != nil {
		return key, reply, err
	}
	if named := req.Version.GenerationID; !named.IsZero() && named != api.ID(rootID.Reveal()) {
		return key, reply, errNoSuchRoot
	}
	constraint, err := policy.ParseConstraint(req.Constraint)
	if err != nil {
		return key, reply, err
	}
	binding := derive.Constraint(req.Constraint)
	if id, governed := constraint.Governed(); governed {
		binding = derive.Policy(id)
	}
	params := derive.Params{Realm: f.Realm, Binding: binding, Name: req.Name, Purpose: derive.AES256, Counter: req.Version.Counter}
	key, err = derive.Key(root, f.ClusterID, params)
	return key, reply, err
}

func checkRoots(f *file, v *vector) error {
	var shares []kds.Share
	for _, raw := range v.Shares {
		share, err := kds.ParseShare(raw)
		if err != nil {
			return err
		}
		shares = append(shares, share)
	}
	secrets, err := kds.UnwrapSecrets(f.Files[v.Wrapped], shares, []byte(v.IdentityKey))
	if err != nil {
		return err
	}
	isSame := func(got [32]byte, want api.ID) bool { return got == want }
	if !slices.EqualFunc(secrets.GenerationIDs(), v.RootIDs, isSame) {
		return errors.New("the roots differ")
	}
	return nil
}

func checkRecord(_ *file, v *vector) error {
	record, err := api.ParseRecord(v.Record)
	if err != nil {
		return err
	}
	encoded, err := record.Marshal()
	if err != nil {
		return err
	}
	if api.Commitment(v.Opening, encoded) != v.Leaf {
		return errors.New("the leaf differs")
	}
	return nil
}
