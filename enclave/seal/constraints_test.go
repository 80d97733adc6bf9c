package seal

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/kds/client"
)

var _ Keys = (*client.Client)(nil)

// Unique and Product mirror the two kinds of key in EGo's ecrypto. With Unique, only the same build opens a blob. With Product, a build also
// opens the blobs of earlier security versions, but not those of later ones.
func TestOwnConstraints(t *testing.T) {
	t.Parallel()
	m, err := sim.NewWorld([32]byte{1}, nil).Machine("laptop")
	if err != nil {
		t.Fatal(err)
	}
	launch := func(i sim.Image) enclave.TEE {
		tee, err := m.Launch(i)
		if err != nil {
			t.Fatal(err)
		}
		return tee
	}
	image := sim.Image{Kind: enclave.SGX, Name: "app", Version: "1", Signer: "acme", ProdID: 7, SVN: 2}
	unique, err := Unique(t.Context(), launch(image))
	if err != nil || !slices.Equal(unique, []string{image.Constraint()}) {
		t.Errorf("Unique = %q, %v; want only the image's constraint", unique, err)
	}
	old, err := Product(t.Context(), launch(image))
	if err != nil || len(old) != 3 || !strings.Contains(old[0], "PROD:7 REVOKE:1") || strings.Contains(old[2], "REVOKE") {
		t.Errorf("Product at SVN 2 = %q, %v; want three constraints, from REVOKE:1 down to no REVOKE", old, err)
	}
	image.SVN, image.Version = 3, "2"
	later, err := Product(t.Context(), launch(image))
	if err != nil || !slices.Equal(later[1:], old) {
		t.Errorf("a later build opens %q, the earlier one sealed for %q, %v", later, old, err)
	}
	if slices.Contains(old, later[0]) {
		t.Error("an earlier build opens what a later one has sealed")
	}
	image.SVN = 0xffff
	if many, err := Product(t.Context(), launch(image)); err != nil || len(many) != maxVersions+1 {
		t.Errorf("Product at the highest SVN = %d constraints, %v; want %d", len(many), err, maxVersions+1)
	}
	image.Debug = true
	if _, err := Unique(t.Context(), launch(image)); !errors.Is(err, ErrDebug) {
		t.Errorf("a debug enclave: %v", err)
	}
	td := launch(sim.Image{Kind: enclave.TDX, Name: "app", Version: "1"})
	if own, err := Unique(t.Context(), td); err != nil || !strings.HasPrefix(own[0], "TD:") {
		t.Errorf("Unique in a TD = %q, %v; want a TD constraint", own, err)
	}
	if _, err := Product(t.Context(), td); !errors.Is(err, enclave.ErrUnsupported) {
		t.Errorf("a signer of a TD: %v", err)
	}
}
