package manual

import (
	"bytes"
	"crypto/ed25519"
	"encoding/base64"
	"encoding/json"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/integration/internal/browsertest"
	"github.com/claviger/claviger/integration/internal/repo"
	"github.com/claviger/claviger/integration/internal/shelltest"
	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/markdowntest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

const (
	relyingPartyGuide    = "docs/how-to/relying-parties.md"
	relyingPartyExamples = "examples/relying-party"
)

// resultCase has the arguments for the examples' function verify: a signed attestation result, and what the relying party expects of it.
type resultCase struct {
	Token      string          `json:"token"`
	JWKS       json.RawMessage `json:"jwks"`
	Issuer     string          `json:"issuer"`
	Constraint string          `json:"constraint"`
	Nonce      string          `json:"nonce"`
	ReportData string          `json:"reportData"` // hex

	want string // matches the error, or "accepted"
}

// A driver reads a JSON object of named cases, calls its example's verify for each, and prints the outcomes as JSON.
const (
	pythonDriver = `import json, sys, jwt
from verify import verify
outcomes = {}
for name, c in json.load(sys.stdin).items():
    try:
        claims = verify(c["token"], jwks=c["jwks"], issuer=c["issuer"], constraint=c["constraint"], nonce=c["nonce"], report_data=bytes.fromhex(c["reportData"]))
        outcomes[name] = "accepted " + claims["tee"]
    except jwt.PyJWTError as e:
        outcomes[name] = str(e)
print(json.dumps(outcomes))`
	nodeDriver = `import { readFileSync } from 'node:fs';
import { verify } from './verify.mjs';
const outcomes = {};
for (const [name, c] of Object.entries(JSON.parse(readFileSync(0, 'utf8')))) {
	outcomes[name] = await verify(c.token, { ...c, reportData: Buffer.from(c.reportData, 'hex') }).then((claims) => 'accepted ' + claims.tee, (e) => e.message);
}
console.log(JSON.stringify(outcomes));`
)

func TestRelyingPartyGuideShowsTheExample(t *testing.T) {
	t.Parallel()
	if markdowntest.First(t, repo.ReadFile(t, relyingPartyGuide), "python") != repo.ReadFile(t, relyingPartyExamples+"/verify.py") {
		t.Errorf("%s differs from %s/verify.py", relyingPartyGuide, relyingPartyExamples)
	}
}

// The guides must hash a caller's challenge with a label before they use it as report data. An enclave that quotes the caller's value
// directly could attest that caller's connection to the cluster, and so give away its keys.
func TestGuidesQuoteOnlyHashesWithALabel(t *testing.T) {
	t.Parallel()
	for _, name := range []string{relyingPartyGuide, "docs/how-to/verify-evidence.md"} {
		page := repo.ReadFile(t, name)
		uses := regexp.MustCompile(`--report-data "?\$(\w+)`).FindAllStringSubmatch(page, -1)
		if len(uses) == 0 {
			t.Errorf("%s does not check the report data", name)
		}
		for _, use := range uses {
			labelledHash := regexp.MustCompile(`(?m)^\$ ` + use[1] + `=\$\(printf '[a-z][^'%]+%s' .* \| sha512sum`)
			if !labelledHash.MatchString(page) {
				t.Errorf("%s: $%s is not the hash of a label and a challenge", name, use[1])
			}
		}
	}
}

// The Python and TypeScript examples accept the attestation result from the guide. They refuse forged and expired results, and those that
// the cluster has signed for other builds or requests.
func TestRelyingPartyExamples(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	r := readerWithDev(t)
	r.followPage(relyingPartyGuide)
	cases := resultCases(r)
	t.Run("PyJWT", func(t *testing.T) {
		if err := exec.Command(debianPython, "-c", "import jwt, cryptography").Run(); err != nil {
			t.Skip("SKIPPED: the JWT library of this example is not installed: python3-jwt and python3-cryptography")
		}
		driver := exec.CommandContext(t.Context(), debianPython, "-B", "-c", pythonDriver)
		driver.Dir = harness.Checkout(relyingPartyExamples)
		checkOutcomes(t, driver, cases)
	})
	t.Run("jose", func(t *testing.T) {
		shelltest.NeedPrograms(t, "node")
		if _, err := os.Stat(repo.TypeScriptClient + "/node_modules/jose"); err != nil {
			t.Skip("SKIPPED: the JWT library of this example is not installed: run 'npm ci' in clients/typescript")
		}
		driver := exec.CommandContext(t.Context(), "node", "--input-type=module", "-e", nodeDriver)
		driver.Dir = t.TempDir()
		browsertest.Bundle(t, harness.Checkout(relyingPartyExamples, "verify.ts"), filepath.Join(driver.Dir, "verify.mjs"))
		checkOutcomes(t, driver, cases)
	})
}

// resultCases creates the cases in the folder where r has followed the guide. Each refused case differs from an accepted one in a single
// respect.
func resultCases(r *pageReader) map[string]resultCase {
	r.t.Helper()
	printed := r.runCommand("claviger attest jwks --cluster claviger-dev/cluster.json --constraint $BUILD")
	expected := func(name string) string {
		return regexp.MustCompile(`(?m)^expected ` + name + `: (.*)$`).FindStringSubmatch(printed)[1]
	}
	good := resultCase{
		Token: strings.TrimSpace(string(r.readFile("result.jwt"))), JWKS: r.readFile("jwks.json"), Issuer: expected("issuer"), Constraint: expected("constraint"),
		Nonce: r.runCommand(`printf %s "$NONCE"`), ReportData: r.runCommand(`printf %s "$HASH"`), want: "^accepted sgx$",
	}
	// attested has the cluster sign a result, and checks its status. With "affirming", only the example's own checks can refuse it.
	attested := func(flags, status, want string) resultCase {
		r.runCommand(`rm -f other.jwt; claviger attest --sim claviger-dev/world.json --token-out other.jwt `+flags+" || true", "^status +"+status)
		c := good
		c.Token, c.want = strings.TrimSpace(string(r.readFile("other.jwt"))), want
		return c
	}
	const ours = `--nonce "$NONCE" --report-data $HASH `
	r.runCommand("claviger sim quote --machine laptop --image orders --out copied.bin")
	foreignBuild := regexp.MustCompile(`(?m)^MRENCLAVE +(\w+)`).FindStringSubmatch(r.runCommand("claviger attest --sim claviger-dev/world.json --machine attic --image foreign"))[1]
	forged := signedAgain(r.t, good, nil, "(?i)signature verification failed")
	forged.JWKS = good.JWKS
	return map[string]resultCase{
		"the guide's result":   good,
		"a foreign constraint": attested(ours+"--machine attic --image foreign --constraint C:"+foreignBuild, "affirming", "not for our constraint"),
		"a copied quote":       attested(`--nonce "$NONCE" --quote copied.bin --constraint $BUILD`, "affirming", "does not have our report data"),
		"no constraint":        attested(ours+"--machine laptop --image orders", "none", "not for our constraint"),
		"another nonce":        attested("--report-data $HASH --machine laptop --image orders --constraint $BUILD", "affirming", "not for our nonce"),
		"a signed refusal":     attested(ours+"--machine attic --image foreign --constraint $BUILD", "contraindicated", "status is not affirming"),
		"outdated firmware":    attested(ours+"--machine cellar --image orders --out-of-date-tcb --constraint $BUILD", "warning", "status is not affirming"),
		"another key":          forged,
		"signed again":         signedAgain(r.t, good, nil, good.want),
		"another issuer":       signedAgain(r.t, good, map[string]any{"iss": "urn:claviger:cluster:" + strings.Repeat("0", 64)}, `Invalid issuer|"iss"`),
		"expired":              signedAgain(r.t, good, map[string]any{"exp": time.Now().Add(-5 * time.Minute).Unix()}, `has expired|"exp"`),
	}
}

// signedAgain changes claims that no request can choose. It signs the result with a key of the test, which the case then trusts.
func signedAgain(t *testing.T, c resultCase, changes map[string]any, want string) resultCase {
	t.Helper()
	encoding := base64.RawURLEncoding
	parts := strings.Split(c.Token, ".")
	payload, err := encoding.DecodeString(parts[1])
	if err != nil {
		t.Fatal(err)
	}
	var claims map[string]any
	if err := json.Unmarshal(payload, &claims); err != nil {
		t.Fatal(err)
	}
	maps.Copy(claims, changes)
	if payload, err = json.Marshal(claims); err != nil {
		t.Fatal(err)
	}
	key := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	signed := parts[0] + "." + encoding.EncodeToString(payload)
	c.Token = signed + "." + encoding.EncodeToString(ed25519.Sign(key, []byte(signed)))
	public := encoding.EncodeToString(key.Public().(ed25519.PublicKey))
	c.JWKS = regexp.MustCompile(`"x":"[^"]*"`).ReplaceAllLiteral(c.JWKS, []byte(`"x":"`+public+`"`))
	c.want = want
	return c
}

func checkOutcomes(t *testing.T, driver *exec.Cmd, cases map[string]resultCase) {
	t.Helper()
	input, err := json.Marshal(cases)
	if err != nil {
		t.Fatal(err)
	}
	driver.Stdin, driver.Stderr = bytes.NewReader(input), os.Stderr
	out, err := driver.Output()
	if err != nil {
		t.Fatal(err)
	}
	var outcomes map[string]string
	if err := json.Unmarshal(out, &outcomes); err != nil {
		t.Fatalf("parse the driver's output: %v: %s", err, out)
	}
	for _, name := range slices.Sorted(maps.Keys(cases)) {
		t.Logf("%s: %s", name, outcomes[name])
		if !regexp.MustCompile(cases[name].want).MatchString(outcomes[name]) {
			t.Errorf("%s: got %q, want %q", name, outcomes[name], cases[name].want)
		}
	}
}
