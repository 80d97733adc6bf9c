package typescript

import (
	"encoding/hex"
	"encoding/json"
	"errors"
	"testing"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/nitro"
	"github.com/claviger/claviger/attest/pck"
	"github.com/claviger/claviger/attest/snp"
	"github.com/claviger/claviger/attest/tcb"
	"github.com/claviger/claviger/attest/vectortest"
	"github.com/claviger/claviger/integration/internal/browsertest"
	"github.com/claviger/claviger/integration/internal/repo"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// evidenceCase is one input for the client's verifier, with the verdict of the Go code. The fields from Claims to WantMessage are that
// verdict.
type evidenceCase struct {
	Name        string         `json:"name"`
	Quote       int            `json:"quote"` // an index into Contents, like the values of Collateral and Roots
	Collateral  map[string]int `json:"collateral,omitempty"`
	At          int64          `json:"at"` // in milliseconds
	Root        string         `json:"root"`
	Roots       map[string]int `json:"roots,omitempty"` // the moduli of keys to trust instead of AMD's roots, by product
	Claims      *attest.Claims `json:"claims,omitempty"`
	Accepted    bool           `json:"accepted,omitempty"` // Go accepts the evidence, but there are no claims to compare
	Stage       attest.Stage   `json:"stage,omitempty"`
	Code        string         `json:"code,omitempty"`
	WantMessage string         `json:"says,omitempty"` // a part of the client's error message

	AWSRoot []byte          `json:"awsRoot,omitempty"` // a SubjectPublicKeyInfo to trust instead of AWS's
	Valid   *bool           `json:"valid,omitempty"`   // the verdict that an AWS vector records, if its claims must meet Demand
	Demand  json.RawMessage `json:"demand,omitempty"`
}

// evidenceCases is the input of clients/typescript/test/evidence.ts. Many cases share their collateral, so Contents has each byte string
// once, and the cases refer to it by index.
type evidenceCases struct {
	Contents [][]byte       `json:"contents"`
	Cases    []evidenceCase `json:"questions"`

	contentIndex map[string]int
}

// addContent returns the index of raw in Contents, and appends it if it is new.
func (q *evidenceCases) addContent(raw []byte) int {
	n, ok := q.contentIndex[string(raw)]
	if !ok {
		if q.contentIndex == nil {
			q.contentIndex = map[string]int{}
		}
		n = len(q.Contents)
		q.contentIndex[string(raw)] = n
		q.Contents = append(q.Contents, append([]byte{}, raw...)) // a nil slice would be encoded as null
	}
	return n
}

// verifyAndAdd verifies evidence with v, and adds a case that expects the same verdict from the client. It returns that verdict.
func (q *evidenceCases) verifyAndAdd(v *attest.Verifier, name string, quote []byte, c *attest.Collateral, at time.Time) (claims *attest.Claims, err error) {
	root := v.Root().ID()
	one := evidenceCase{Name: name, Quote: q.addContent(quote), At: at.UnixMilli(), Root: hex.EncodeToString(root[:])}
	switch {
	case c == nil:
	case c.AMDCRL != nil:
		one.Collateral = map[string]int{"amdCRL": q.addContent(c.AMDCRL)}
	default:
		one.Collateral = map[string]int{
			"tcbInfo":         q.addContent(c.TCBInfo),
			"qeIdentity":      q.addContent(c.QEIdentity),
			"tcbSigningChain": q.addContent(c.TCBSigningChain),
			"pckCRL":          q.addContent(c.PCKCRL),
			"rootCRL":         q.addContent(c.RootCRL),
		}
	}
	parsed, err := attest.ParseEvidence(quote)
	if err == nil {
		var verified *attest.Verified
		if verified, err = v.Verify(parsed, c, at); err == nil {
			one.Claims = new(verified.Claims())
		}
	}
	if refusal, ok := errors.AsType[*attest.Error](err); ok {
		one.Stage, one.Code = refusal.Stage, refusalCode(err)
	}
	q.Cases = append(q.Cases, one)
	return one.Claims, err
}

// refusalCode returns the client's error code for a Go error about validity periods, revocation or mismatched collateral. For other errors
// it returns "", and the code is not compared.
func refusalCode(err error) string {
	for _, known := range []struct {
		err  error
		code string
	}{
		{attest.ErrClock, "clock_behind"}, {pck.ErrValidity, "expired"}, {tcb.ErrValidity, "expired"}, {pck.ErrRevoked, "revoked"},
		{attest.ErrNoPCKChain, "no_pck_chain"}, {pck.ErrCRLIssuer, "wrong_collateral"}, {attest.ErrMismatch, "wrong_collateral"},
		{snp.ErrEarly, "clock_behind"}, {snp.ErrExpired, "expired"}, {snp.ErrCRLExpired, "expired"}, {snp.ErrRevoked, "revoked"}, {snp.ErrCRL, "wrong_collateral"},
		{nitro.ErrEarly, "clock_behind"}, {nitro.ErrExpired, "expired"},
	} {
		if errors.Is(err, known.err) {
			return known.code
		}
	}
	return ""
}

// compareWithClient runs all cases in Node and in Chromium, and fails the test where the client's verdict differs from Go's.
func (q *evidenceCases) compareWithClient(t *testing.T) {
	t.Helper()
	raw, err := json.Marshal(q)
	if err != nil {
		t.Fatal(err)
	}
	for name, answer := range runTypeScript(t, repo.TypeScriptClient+"/test/evidence.ts", raw, nil) {
		var got struct {
			Checks, Accepted, Refused int
			Failed                    []string
			Milliseconds              float64
		}
		if err := json.Unmarshal(answer, &got); err != nil || got.Checks != len(q.Cases) {
			t.Errorf("%s ran %d checks, want %d (parse error: %v)", name, got.Checks, len(q.Cases), err)
		}
		for _, failure := range got.Failed[:min(len(got.Failed), 10)] {
			t.Errorf("%s: %.2000s", name, failure)
		}
		t.Logf("%s: %d checks: Go accepts %d quotes and refuses %d, the client differs on %d; %.1f ms to verify a quote (median)",
			name, got.Checks, got.Accepted, got.Refused, len(got.Failed), got.Milliseconds)
	}
}

// TestTypeScriptClientVectors checks that the client agrees with package attest on real SGX and TDX evidence, and on mutations of it. The
// tests of attest in turn compare that package with Intel's library.
func TestTypeScriptClientVectors(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	browsertest.NeedPackages(t)
	v, err := attest.NewVerifier(attest.Config{Root: attest.IntelRoot()})
	if err != nil {
		t.Fatal(err)
	}
	q := new(evidenceCases)
	accepted, refused := 0, 0
	addCase := func(name string, part map[string][]byte, at time.Time) error {
		_, err := q.verifyAndAdd(v, name, part[vectortest.Quote], &attest.Collateral{
			TCBInfo: part[vectortest.TCBInfo], QEIdentity: part[vectortest.QEIdentity], TCBSigningChain: part[vectortest.TCBChain],
			PCKCRL: part[vectortest.PCKCRL], RootCRL: part[vectortest.RootCRL],
		}, at)
		return err
	}
	for _, c := range vectortest.Cases(t) {
		if addCase(c.ID, c.Read(t), c.At()) == nil {
			accepted++
		}
	}
	for _, n := range vectortest.Negatives(t) {
		if err := addCase(n.ID+" "+n.Label, n.Read(t), n.At()); err != nil {
			refused++
		} else if n.IntelRefuses() {
			t.Errorf("%s: Go accepts it, want a refusal like that of Intel's library: %v", n.ID, n.Intel)
		}
	}
	if accepted == 0 || refused == 0 {
		t.Fatalf("Go accepts %d vectors and refuses %d, want some of each", accepted, refused)
	}
	q.compareWithClient(t)
}
