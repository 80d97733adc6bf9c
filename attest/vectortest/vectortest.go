// Package vectortest is not part of the supported API, and can change in any release.
//
// It gives tests the reference vectors: real quotes and collateral, with the verdicts of Intel's library.
// They are not in the repository: the command internal/testing/evidence assembles them. Tests look for them in
// $CLAVIGER_VECTORS, or else in a default folder beside the repository (see [Dir]), and skip if there are none.
package vectortest

import (
	"encoding/json"
	"os"
	"path/filepath"
	"testing"
	"time"
)

// Dir returns the absolute path of the vectors' folder. If the folder is missing, it skips the test with instructions.
func Dir(t testing.TB) string {
	t.Helper()
	// go test notices no change outside the module. In CI, it repeats the tests that read PATH; see internal/testing/testtier/tier.
	_ = os.Getenv("PATH")
	dir := os.Getenv("CLAVIGER_VECTORS")
	if dir == "" {
		dir = filepath.Join(repository(t), "..", "shared", "vectors")
	}
	dir, err := filepath.Abs(dir)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(dir); err != nil {
		t.Skipf("reference vectors are absent from %s: set CLAVIGER_VECTORS to their folder", dir)
	}
	return dir
}

// repository returns the folder of go.mod. Tests run in the folder of their package.
func repository(t testing.TB) string {
	t.Helper()
	dir, err := os.Getwd()
	if err != nil {
		t.Fatal(err)
	}
	for {
		if _, err := os.Stat(filepath.Join(dir, "go.mod")); err == nil {
			return dir
		}
		up := filepath.Dir(dir)
		if up == dir {
			t.Fatal("no go.mod above the working directory")
		}
		dir = up
	}
}

// Glob returns the files below Dir that match the pattern. It fails the test if there are none, because a test without input would
// always pass.
func Glob(t testing.TB, pattern string) []string {
	t.Helper()
	dir := Dir(t)
	names, err := filepath.Glob(filepath.Join(dir, filepath.FromSlash(pattern)))
	if err != nil || len(names) == 0 {
		t.Fatalf("%s is there and holds no %s (%v)", dir, pattern, err)
	}
	return names
}

// Read returns the content of a file, which may be named by its path below Dir.
func Read(t testing.TB, name string) []byte {
	t.Helper()
	if !filepath.IsAbs(name) {
		name = filepath.Join(Dir(t), name)
	}
	raw, err := os.ReadFile(name)
	if err != nil {
		t.Fatal(err)
	}
	return raw
}

// The parts of evidence.
const (
	Quote      = "quote"
	TCBInfo    = "tcb_info"
	QEIdentity = "qe_identity"
	PCKCRL     = "pck_crl"
	RootCRL    = "root_crl"
	TCBChain   = "tcb_chain"
)

// Case is evidence from real hardware, with the verdict of Intel's library.
type Case struct {
	ID, Name string // only some have a name
	Time     int64  // to verify at, in seconds since 1970
	TEE      string // SGX or TDX
	Version  int    `json:"quote_version"`
	FMSPC    string // hexadecimal
	CA       string
	Expect   struct {
		PCKChain string `json:"pck_chain"` // OK, or why Intel's library refuses the chain
		Status   string
	}
	Files map[string]string `json:"-"` // by part, below Dir
}

// Cases returns all cases.
func Cases(t testing.TB) []Case {
	t.Helper()
	var all struct {
		Cases []struct {
			Case
			Quote      string
			TCBInfo    string `json:"tcb_info"`
			QEIdentity string `json:"qe_identity"`
			PCKCRL     string `json:"pck_crl"`
			RootCRL    string `json:"root_crl"`
			Signing    string `json:"tcb_signing_chain"`
		}
	}
	decode(t, "cases.json", &all)
	cases := make([]Case, len(all.Cases))
	for i, c := range all.Cases {
		c.Files = map[string]string{
			Quote: filepath.Join("quotes", c.Quote), TCBInfo: filepath.Join("collateral", c.TCBInfo), QEIdentity: filepath.Join("collateral", c.QEIdentity),
			PCKCRL: filepath.Join("crls", c.PCKCRL), RootCRL: filepath.Join("crls", c.RootCRL),
			TCBChain: filepath.Join("certs", "tcb_signing_chain_"+c.Signing+".pem"),
		}
		cases[i] = c.Case
	}
	if len(cases) == 0 {
		t.Fatal("cases.json holds no case")
	}
	return cases
}

// At is the time to verify at.
func (c *Case) At() time.Time { return time.Unix(c.Time, 0).UTC() }

// Read returns the content of each part.
func (c *Case) Read(t testing.TB) map[string][]byte {
	t.Helper()
	parts := make(map[string][]byte, len(c.Files))
	for part, name := range c.Files {
		parts[part] = Read(t, name)
	}
	return parts
}

func decode(t testing.TB, name string, into any) {
	t.Helper()
	if err := json.Unmarshal(Read(t, name), into); err != nil {
		t.Fatalf("%s: %v", name, err)
	}
}
