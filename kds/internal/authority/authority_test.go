package authority

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"testing"

	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/kds/api"
)

// Clients pin a CA for years, and nodes of different builds serve it side by side. A new version of Go must not change these bytes.
func TestCAsStayTheSame(t *testing.T) {
	t.Parallel()
	var before *CA
	for i, want := range []string{"27203844be8b8804d9d64b71b82bd35cac39f872767e05eef5b4b177c5b59d85", "71cc2dc0a7122ddbb5e7d8e689e37fad5c7c29b23513a7e2d8a16fb90638e601"} {
		root, err := secret.New(bytes.Repeat([]byte{byte(i + 1)}, 32))
		if err != nil {
			t.Fatal(err)
		}
		ca, err := New(root, api.ID{0xc1}, uint64(i+1), false, before)
		if err != nil {
			t.Fatal(err)
		}
		if got := fmt.Sprintf("%x", sha256.Sum256(append(ca.Certificate.Raw, ca.Link...))); got != want {
			t.Errorf("hash of the CA of generation %d: got %s, want %s", i+1, got, want)
		}
		before = ca
	}
}
