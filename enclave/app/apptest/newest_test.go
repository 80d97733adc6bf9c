package apptest

import (
	"bytes"
	"context"
	"errors"
	"testing"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/enclave/app"
	"github.com/claviger/claviger/enclave/attested"
	"github.com/claviger/claviger/enclave/webhost/client"
	"github.com/claviger/claviger/policy"
)

func appWithMailbox() app.Config {
	return app.Config{Name: "lines", Topics: map[string]app.Topic{"add": {Handle: func(context.Context, *app.Tx, *app.Letter) error { return nil }}}}
}

// attestApp verifies the evidence of an app against a constraint.
func attestApp(t *testing.T, r *Running, constraint string) (*attested.Proof, error) {
	t.Helper()
	c := mustGet(client.New(client.Config{
		Host:       &client.HTTP{URL: r.App.URL + "/enclave"},
		Verifier:   mustGet(attest.NewVerifier(attest.Config{Root: r.site.world.Root()}))(t),
		Constraint: mustGet(policy.ParseConstraint(constraint))(t),
	}))(t)
	return c.Connect(t.Context())
}

// The app has not polled the cluster since the rotation, as if its host were hiding that.
func TestAppAttestsOnlyItsNewestKey(t *testing.T) {
	t.Parallel()
	site, cfg := New(t), appWithMailbox()
	bound := site.Policy(cfg)
	cfg.Policy = bound.Constraint()
	running := site.Machine("m").Start(cfg)
	rotateMailKey(t, bound)
	proof := mustGet(attestApp(t, running, imageOf(cfg).Constraint()))(t)
	if newest := mustGet(running.fetchMailKey(t.Context()))(t); !bytes.Equal(proof.PublicKey, newest.Bytes()) {
		t.Error("the app has attested the key from before the rotation")
	}
	if !proof.KeyRotates {
		t.Error("the document does not tell clients to ask again")
	}
}

// Until the repair is complete, the cluster may lack a rotation.
func TestAppAttestsNoKeyDuringARepair(t *testing.T) {
	t.Parallel()
	site, cfg := New(t), appWithMailbox()
	bound := site.Policy(cfg)
	cfg.Policy = bound.Constraint()
	running := site.Machine("m").Start(cfg)
	site.LoseCluster()
	site.recoverWithLoss()
	mustGet(running.App.Cluster.Policy(t.Context(), bound.id.String()))(t) // waits until the app has found the new nodes
	host := client.HTTP{URL: running.App.URL + "/enclave"}
	if _, err := host.Attestation(t.Context(), make([]byte, attested.ChallengeSize)); err == nil {
		t.Error("the app has attested its key before the policy was confirmed")
	}
	confirmPolicy(t, bound)
	mustGet(attestApp(t, running, imageOf(cfg).Constraint()))(t)
}

// The host signs the genuine code with its own key, and so can obtain the keys of that instance.
func TestResignedAppIsRefusedForItsBuild(t *testing.T) {
	t.Parallel()
	cfg := appWithMailbox()
	cfg.SealToSigner, cfg.SimSigner, cfg.SimProduct = true, "the host", 7
	running := New(t).Machine("m").Start(cfg)
	if _, err := attestApp(t, running, imageOf(cfg).Constraint()); !errors.Is(err, attested.ErrSigner) {
		t.Errorf("a client that pins the build: got %v, want ErrSigner", err)
	}
	if _, err := attestApp(t, running, running.App.Policy); err != nil {
		t.Errorf("a client that trusts the signer: %v", err)
	}
}
