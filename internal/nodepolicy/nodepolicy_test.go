package nodepolicy

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/policy"
)

var image = sim.Image{Kind: enclave.SGX, Name: "node", Version: "1", Signer: "claviger", ProdID: 1, SVN: 1}

// verifyImage launches an image on a new machine, and returns its verified evidence.
func verifyImage(t *testing.T, w *sim.World, name string, i sim.Image, options ...sim.MachineOption) *attest.Verified {
	t.Helper()
	m, err := w.Machine(name, options...)
	if err != nil {
		t.Fatal(err)
	}
	e, err := m.Launch(i)
	if err != nil {
		t.Fatal(err)
	}
	raw, err := e.Quote(t.Context(), [64]byte{})
	if err != nil {
		t.Fatal(err)
	}
	q, err := attest.ParseEvidence(raw)
	if err != nil {
		t.Fatal(err)
	}
	c, err := w.Collateral(t.Context(), raw)
	if err != nil {
		t.Fatal(err)
	}
	verifier, err := attest.NewVerifier(attest.Config{Root: w.Root()})
	if err != nil {
		t.Fatal(err)
	}
	v, err := verifier.Verify(q, c, w.Now())
	if err != nil {
		t.Fatal(err)
	}
	return v
}

func canonicalConstraint(t *testing.T, text string) string {
	t.Helper()
	c, err := policy.ParseConstraint(text)
	if err != nil {
		t.Fatal(err)
	}
	return c.String()
}

// Check tells the causes of a refusal apart. A node with other code is removed, an outdated platform may have to stay, and a
// revoked one never stays.
func TestCheck(t *testing.T) {
	t.Parallel()
	w := sim.NewWorld([32]byte{1}, nil)
	stale := image.Constraint()
	secure := strings.Replace(stale, "SEC:STALE", "SEC:SECURE", 1)
	other, debug := image, image
	other.Version, debug.Debug = "2", true
	good := verifyImage(t, w, "good", image)
	guest := sim.Image{Kind: enclave.SNP, Name: "node", Version: "1"}
	for name, c := range map[string]struct {
		constraints    []string
		v              *attest.Verified
		late           time.Duration // how long after the verification Check runs
		refused        bool          // whether the error must match ErrRefused
		code, outdated bool          // whether it must match ErrCode, and ErrOutdated
	}{
		"the code that is named":                         {constraints: []string{stale}, v: good},
		"named by the second constraint":                 {constraints: []string{other.Constraint(), stale}, v: good},
		"no constraints":                                 {v: good, refused: true, code: true},
		"an empty constraint":                            {constraints: []string{""}, v: good, refused: true, code: true},
		"other code":                                     {constraints: []string{stale}, v: verifyImage(t, w, "b", other), refused: true, code: true},
		"a spelling of its own":                          {constraints: []string{stale + " "}, v: good, refused: true, code: true},
		"a constraint for debug enclaves":                {constraints: []string{strings.Replace(stale, "SEC:STALE", "SEC:INSECURE", 1)}, v: good, refused: true, code: true},
		"a debug enclave":                                {constraints: []string{stale}, v: verifyImage(t, w, "c", debug), refused: true, code: true},
		"a debug enclave by a constraint for such":       {constraints: []string{debug.Constraint()}, v: verifyImage(t, w, "d", debug), refused: true, code: true},
		"an outdated platform where that is accepted":    {constraints: []string{stale}, v: verifyImage(t, w, "e", image, sim.OutOfDateTCB())},
		"an outdated platform":                           {constraints: []string{secure}, v: verifyImage(t, w, "f", image, sim.OutOfDateTCB()), refused: true, outdated: true},
		"an outdated platform, and another constraint":   {constraints: []string{secure, other.Constraint()}, v: verifyImage(t, w, "g", image, sim.OutOfDateTCB()), refused: true, outdated: true},
		"an outdated platform with other code":           {constraints: []string{secure}, v: verifyImage(t, w, "h", other, sim.OutOfDateTCB()), refused: true, code: true},
		"a guest on outdated firmware of AMD's":          {constraints: []string{canonicalConstraint(t, guest.Constraint()+" AMDTCB:genoa-snp23-microcode84")}, v: verifyImage(t, w, "j", guest, sim.OutOfDateTCB()), refused: true, outdated: true},
		"a revoked TCB":                                  {constraints: []string{stale}, v: verifyImage(t, w, "i", image, sim.WithTCB(attest.StatusRevoked)), refused: true},
		"TCB info that has grown old":                    {constraints: []string{canonicalConstraint(t, stale+" EXPIRE:P5D")}, v: good, late: 9 * 24 * time.Hour, refused: true, outdated: true},
		"TCB info that is as young as the constraint is": {constraints: []string{canonicalConstraint(t, stale+" EXPIRE:P5D")}, v: good},
	} {
		err := Check(c.constraints, CodeOnly(), c.v, w.Now().Add(c.late))
		if errors.Is(err, ErrRefused) != c.refused || errors.Is(err, ErrCode) != c.code || errors.Is(err, ErrOutdated) != c.outdated || (err == nil) == c.refused {
			t.Errorf("%s: Check = %v; want ErrRefused: %t, ErrCode: %t, ErrOutdated: %t", name, err, c.refused, c.code, c.outdated)
		}
	}
}
