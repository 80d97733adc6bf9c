package ear

import (
	"bytes"
	"errors"
	"testing"
	"time"

	"github.com/claviger/claviger/attest"
)

func awsClaims(tee attest.TEE, left time.Duration) attest.Claims {
	c := sgxClaims(attest.StatusUpToDate)
	c.TEE, c.SGX, c.Platform = tee, nil, attest.Platform{InstanceID: "i-0abcdef"}
	c.Nitro = &attest.NitroClaims{ModuleID: "i-0abcdef-enc1", Timestamp: now, NotAfter: now.Add(left), PCRs: map[int][48]byte{2: {2}}}
	return c
}

// A result for AWS evidence expires with the document, and does not reveal the instance ID.
func TestResultsOfAWS(t *testing.T) {
	t.Parallel()
	s := newSigner(1)
	for _, tee := range []attest.TEE{attest.Nitro, attest.NitroTPM} {
		for left, lifetime := range map[time.Duration]time.Duration{time.Hour: DefaultLifetime, time.Minute: time.Minute, 0: time.Second} {
			c := awsClaims(tee, left)
			r := must[*Result](t)(Verify(must[string](t)(Issue(s, newStatement(t, c, accepted))), publicKeysOf(t, s), now, nonce))
			e := r.Evidence
			if !r.Affirms(accepted.ID) {
				t.Errorf("%s: appraisal = %+v, want it to affirm the policy", tee, r.Appraisal)
			}
			if e.TEE != tee {
				t.Fatalf("TEE = %s, want %s", e.TEE, tee)
			}
			if e.Nitro.PCRs[2] != c.Nitro.PCRs[2] {
				t.Errorf("%s: PCR2 = %x, want %x", tee, e.Nitro.PCRs[2], c.Nitro.PCRs[2])
			}
			if e.Platform != c.Platform.ID() {
				t.Errorf("%s: platform = %x, want %x", tee, e.Platform, c.Platform.ID())
			}
			if r.Appraisal.Vector.RuntimeOpaque != IsolatedByAWS {
				t.Errorf("%s: runtime-opaque = %d, want IsolatedByAWS", tee, r.Appraisal.Vector.RuntimeOpaque)
			}
			if r.Expires.Sub(now) != lifetime {
				t.Errorf("%s with %v left: lifetime = %v, want %v", tee, left, r.Expires.Sub(now), lifetime)
			}
			if bytes.Contains(r.Appraisal.Claims, []byte("i-0abcdef")) {
				t.Errorf("%s: the claims reveal the instance ID: %s", tee, r.Appraisal.Claims)
			}
		}
	}
	if _, err := Issue(s, newStatement(t, awsClaims(attest.Nitro, -time.Second), accepted)); !errors.Is(err, ErrInput) {
		t.Errorf("a document that has ended: %v", err)
	}
	debug := awsClaims(attest.Nitro, time.Hour)
	debug.Debug = true
	if a := newStatement(t, debug, accepted).Appraisal; a.Status != Contraindicated || a.Vector.RuntimeOpaque != Visible {
		t.Errorf("a debug enclave: %+v", a)
	}
	for _, tee := range []attest.TEE{attest.Nitro, attest.SGX} {
		both := awsClaims(tee, time.Hour)
		both.SGX = new(attest.SGXClaims)
		if _, err := Issue(s, newStatement(t, both, accepted)); !errors.Is(err, ErrMalformed) {
			t.Errorf("%s with claims of two vendors: got %v, want ErrMalformed", tee, err)
		}
	}
}
