package apptest_test

import (
	"context"
	"testing"

	"github.com/claviger/claviger/enclave/app"
	"github.com/claviger/claviger/enclave/app/apptest"
)

// TestAppOnAWS calls an app on an instance and in an enclave. The client has no policy, so it verifies the app's own document.
func TestAppOnAWS(t *testing.T) {
	t.Parallel()
	site := apptest.New(t)
	for _, kind := range []string{"nitro-tpm", "nitro"} {
		m := site.Machine(kind)
		m.Setenv("CLAVIGER_SIM_KIND", kind)
		c := m.Start(app.Config{Name: "shop", Topics: map[string]app.Topic{
			"echo": {Handle: func(_ context.Context, tx *app.Tx, l *app.Letter) error { return tx.Answer(l, l.Body) }},
		}}).Client()
		if got, err := c.Call(t.Context(), "echo", []byte(kind)); err != nil || string(got) != kind {
			t.Fatalf("echo of %s = %q, %v; want the same text", kind, got, err)
		}
		if proof, err := c.Connect(t.Context()); err != nil || string(proof.Verified.Claims().TEE) != kind {
			t.Errorf("Connect on %s = %+v, %v; want evidence of that kind", kind, proof, err)
		}
	}
}
