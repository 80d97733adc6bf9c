package kds

import (
	"bytes"
	"errors"
	"slices"
	"testing"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/state"
)

// sameIdentity returns secrets with the identity key of s and another root. Such secrets can come from a recovery that skips an
// epoch, or from an attacker who once had the identity key.
func sameIdentity(t *testing.T, s *Secrets) *Secrets {
	t.Helper()
	var form struct {
		_     struct{} `cbor:",toarray"`
		Label string
		Seed  []byte
		Roots [][]byte
	}
	raw := must[[]byte](t)(s.Reveal())
	if err := api.UnmarshalCanonical(raw, len(raw), &form); err != nil {
		t.Fatal(err)
	}
	form.Roots = [][]byte{bytes.Repeat([]byte{1}, 32)}
	return must[*Secrets](t)(ParseSecrets(must[[]byte](t)(api.MarshalCanonical(form)), s.Identity().Public()))
}

// A client can name a root by its generation ID. If the cluster has another root under that generation number, it releases no
// key.
func TestVersionsNameTheirRoot(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ev := w.newEvidence(w.newPlatform("one", ""), appReport())
	want := w.mustRelease(ev, newKeyRequest())
	other := sameIdentity(t, w.secrets).GenerationIDs()[0]
	for _, v := range []api.Version{w.firstVersion(1), {GenerationID: w.firstVersion(1).GenerationID}, {Generation: 1}} {
		req := newKeyRequest()
		req.Version = v
		if got := w.mustRelease(ev, req); got.Version != w.firstVersion(1) || !bytes.Equal(got.Key, want.Key) {
			t.Errorf("%+v: version %+v, want the first version and its key", v, got.Version)
		}
		req.Purpose = "x25519"
		reply, err := w.service.PublicKey(t.Context(), api.PublicKeyRequest(req))
		if err != nil || reply.Version != w.firstVersion(1) || reply.Verify(w.secrets.Identity().Public(), w.id) != nil {
			t.Errorf("%+v: public half: got %+v, %v; want the first version, validly signed", v, reply.Version, err)
		}
	}
	for _, v := range []api.Version{{Generation: 1, GenerationID: other}, {GenerationID: other}, {Generation: 2, GenerationID: w.firstVersion(1).GenerationID}} {
		req := newKeyRequest()
		req.Version = v
		w.wantKeyRefused("another root", ev, req, api.CodeNotFound)
		req.Purpose = "x25519"
		if _, err := w.service.PublicKey(t.Context(), api.PublicKeyRequest(req)); !errors.Is(err, &api.Problem{Code: api.CodeNotFound}) {
			t.Errorf("%+v: public half: got %v, want CodeNotFound", v, err)
		}
	}
	if c, err := w.service.Cluster(t.Context()); err != nil || !slices.Equal(c.GenerationIDs, []api.ID{w.firstVersion(1).GenerationID}) {
		t.Errorf("the cluster shows %v, %v; want only the first generation's ID", c.GenerationIDs, err)
	}
}

// A node that was given other roots under the same identity key serves nothing, because its keys would differ from the
// cluster's.
func TestOtherRootsServeNothing(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ev := w.newEvidence(w.newPlatform("one", ""), appReport())
	c := w.newConfig()
	c.Secrets = sameIdentity(t, w.secrets)
	w.service = must[*Service](t)(New(c))
	w.wantKeyRefused("other roots", ev, newKeyRequest(), api.CodeInternal)
	if _, err := w.service.PublicKey(t.Context(), api.PublicKeyRequest{Constraint: constraint, Name: "db", Purpose: "x25519"}); err == nil {
		t.Error("the node served a public key that derives from another root")
	}
}

// A cluster below the feature level that commits to its roots has versions
// without ids.
func TestVersionsBelowTheLevelOfIDs(t *testing.T) {
	t.Parallel()
	view := state.View{Generation: 1}
	if v, err := resolveVersion(view, condition{counter: 1}, api.Version{}); err != nil || v != (api.Version{Generation: 1, Counter: 1}) {
		t.Errorf("resolve the zero version: got %+v, %v; want generation 1 and counter 1 without an ID", v, err)
	}
	if _, err := resolveVersion(view, condition{counter: 1}, api.Version{GenerationID: api.ID{1}}); !errors.Is(err, ErrVersion) {
		t.Errorf("a version with an id: got %v, want ErrVersion", err)
	}
}
