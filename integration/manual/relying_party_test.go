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
	"github.com/claviger/claviger/integration/internal/workloadtest"
	"github.com/claviger/claviger/internal/testing/harness"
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

	// A case with an audience is for verify_token, which takes these instead of the nonce and the report data.
	Audience  string `json:"audience"`
	Challenge string `json:"challenge"`
	Data      string `json:"data"`

	want string // matches the error, or "accepted"
}

// A driver reads a JSON object of named cases, calls its example's verify for each, and prints the outcomes as JSON.
const (
	pythonDriver = `import json, sys, jwt
from verify import verify, verify_token
outcomes = {}
for name, c in json.load(sys.stdin).items():
    trusted = dict(jwks=c["jwks"], issuer=c["issuer"], constraint=c["constraint"])
    try:
        if c["audience"]:
            claims = verify_token(c["token"], **trusted, audience=c["audience"], challenge=c["challenge"], data=c["data"].encode())
        else:
            claims = verify(c["token"], **trusted, nonce=c["nonce"], report_data=bytes.fromhex(c["reportData"]))
        outcomes[name] = "accepted " + claims["tee"]
    except jwt.PyJWTError as e:
        outcomes[name] = str(e)
print(json.dumps(outcomes))`
	nodeDriver = `import { readFileSync } from 'node:fs';
import { verify, verifyToken } from './verify.mjs';
const outcomes = {};
for (const [name, c] of Object.entries(JSON.parse(readFileSync(0, 'utf8')))) {
	const expected = { ...c, reportData: Buffer.from(c.reportData, 'hex'), data: Buffer.from(c.data) };
	outcomes[name] = await (c.audience ? verifyToken : verify)(c.token, expected).then((claims) => 'accepted ' + claims.tee, (e) => e.message);
}
console.log(JSON.stringify(outcomes));`
)

func TestRelyingPartyGuideLinksToTheExamples(t *testing.T) {
	t.Parallel()
	page := repo.ReadFile(t, relyingPartyGuide)
	for _, name := range []string{"verify.py", "verify.ts"} {
		if !strings.Contains(page, "](../../"+relyingPartyExamples+"/"+name+")") {
			t.Errorf("%s does not link to %s", relyingPartyGuide, name)
		}
	}
}

// The guide must hash a caller's challenge with a label before it uses it as report data. An enclave that quotes the caller's value
// directly could attest that caller's connection to the cluster, and so give away its keys.
func TestGuidesQuoteOnlyHashesWithALabel(t *testing.T) {
	t.Parallel()
	pages := repo.ReadFile(t, relyingPartyGuide) + repo.ReadFile(t, "docs/how-to/verify-evidence.md")
	uses := regexp.MustCompile(`--report-data "?\$(\w+)`).FindAllStringSubmatch(pages, -1)
	if len(uses) == 0 {
		t.Error("no guide checks the report data")
	}
	for _, use := range uses {
		labelledHash := regexp.MustCompile(`(?m)^\$ ` + use[1] + `=\$\(printf '[a-z][^'%]+%s' .* \| sha512sum`)
		if !labelledHash.MatchString(pages) {
			t.Errorf("$%s is not the hash of a label and a challenge", use[1])
		}
	}
}

// The Python and TypeScript examples accept tokens of the agent and of the root package, and other attestation results.
// They refuse forged and expired results, and those that
// the cluster has signed for other builds or requests.
func TestRelyingPartyExamples(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	r := readerWithDev(t)
	r.followPage(relyingPartyGuide)
	cases := resultCases(r)
	maps.Copy(cases, tokenCases(r))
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

// trustedValues returns a case with the values that 'attest jwks' prints for a constraint.
func trustedValues(r *pageReader, constraint string) resultCase {
	printed := r.runCommand("claviger attest jwks --cluster claviger-dev/cluster.json --constraint " + constraint)
	expected := func(name string) string {
		return regexp.MustCompile(`(?m)^expected ` + name + `: (.*)$`).FindStringSubmatch(printed)[1]
	}
	return resultCase{JWKS: r.readFile("jwks.json"), Issuer: expected("issuer"), Constraint: expected("constraint")}
}

// tokenCases has the guide's token, which is from the agent, and one of the root package that binds a public key.
func tokenCases(r *pageReader) map[string]resultCase {
	fromAgent := trustedValues(r, "$POLICY")
	fromAgent.Token = string(r.readFile("token.jwt"))
	fromAgent.Audience = "billing.example"
	fromAgent.Challenge = r.runCommand(`printf %s "$CHALLENGE"`)

	keys, err := workloadtest.OpenKeys(r.t.Context(), r.runCommand("claviger policy show dev/orders --pin 2>/dev/null"), "orders", map[string]string{
		"CLAVIGER_SIM":      filepath.Join(r.dir, "claviger-dev", "world.json"),
		"CLAVIGER_SIM_KIND": "tdx",
	})
	if err != nil {
		r.t.Fatal(err)
	}
	defer keys.Close()
	fromGo := fromAgent
	fromGo.Challenge = "~~~???>>>0123456" // its base64 has padding, and both characters that depend on the alphabet
	fromGo.Data = "a public\nkey"
	fromGo.Token, err = keys.Token(r.t.Context(), fromGo.Audience, fromGo.Challenge, []byte(fromGo.Data))
	if err != nil {
		r.t.Fatal(err)
	}

	cases := map[string]resultCase{}
	for source, good := range map[string]resultCase{"the agent's token": fromAgent, "the Go token": fromGo} {
		add := func(name, want string, change func(*resultCase)) {
			c := good
			c.want = want
			change(&c)
			cases[source+name] = c
		}
		add("", "^accepted tdx$", func(*resultCase) {})
		add(" for another audience", "does not have our report data", func(c *resultCase) { c.Audience = "payroll.example" })
		add(" for another challenge", "not for our nonce", func(c *resultCase) { c.Challenge += "0" })
		add(" for other data", "does not have our report data", func(c *resultCase) { c.Data += "0" })
	}
	return cases
}

// resultCases has the results of an enclave that makes its own quotes. Each refused case differs from an accepted one in a single respect.
func resultCases(r *pageReader) map[string]resultCase {
	r.t.Helper()
	r.typeCommand("BUILD=C:a733bc6c260cfa95ee729a14e12640b1b36db67ea0fc5f502ec3cd63459998ab", "")
	r.typeCommand("NONCE=$(head -c 32 /dev/urandom | basenc --base64url)", "")
	r.typeCommand("HASH=$(printf 'example.com/challenge/v1:%s' $NONCE | sha512sum | cut -c1-128)", "")
	good := trustedValues(r, "$BUILD")
	good.Nonce = r.runCommand(`printf %s "$NONCE"`)
	good.ReportData = r.runCommand(`printf %s "$HASH"`)
	// attested has the cluster sign a result, and checks its status. With "affirming", only the example's own checks can refuse it.
	attested := func(flags, status, want string) resultCase {
		r.runCommand(`rm -f other.jwt; claviger attest --sim claviger-dev/world.json --token-out other.jwt `+flags+" || true", "^status +"+status)
		c := good
		c.Token, c.want = strings.TrimSpace(string(r.readFile("other.jwt"))), want
		return c
	}
	const ours = `--nonce "$NONCE" --report-data $HASH `
	good = attested(ours+"--machine laptop --image orders --constraint $BUILD", "affirming", "^accepted sgx$")
	r.runCommand("claviger sim quote --machine laptop --image orders --out copied.bin")
	foreignBuild := regexp.MustCompile(`(?m)^MRENCLAVE +(\w+)`).FindStringSubmatch(r.runCommand("claviger attest --sim claviger-dev/world.json --machine attic --image foreign"))[1]
	const onOldMachine = ours + "--machine cellar --image orders --out-of-date-tcb --constraint $BUILD"
	overdue := attested(onOldMachine, "contraindicated", "status is not affirming")
	acceptOldFirmware(r)
	outdated := attested(onOldMachine, "warning", "status is not affirming")
	forged := signedAgain(r.t, good, nil, "(?i)signature verification failed")
	forged.JWKS = good.JWKS
	return map[string]resultCase{
		"a good result":                       good,
		"a foreign constraint":                attested(ours+"--machine attic --image foreign --constraint C:"+foreignBuild, "affirming", "not for our constraint"),
		"a copied quote":                      attested(`--nonce "$NONCE" --quote copied.bin --constraint $BUILD --any-report-data-unsafe`, "affirming", "does not have our report data"),
		"no constraint":                       attested(ours+"--machine laptop --image orders", "none", "not for our constraint"),
		"another nonce":                       attested("--report-data $HASH --machine laptop --image orders --constraint $BUILD", "affirming", "not for our nonce"),
		"a signed refusal":                    attested(ours+"--machine attic --image foreign --constraint $BUILD", "contraindicated", "status is not affirming"),
		"overdue firmware":                    overdue,
		"outdated firmware":                   outdated,
		"a patched SGX server":                withStatus(r.t, outdated, "SWHardeningNeeded", nil, good.want),
		"one that also needs a configuration": withStatus(r.t, outdated, "SWHardeningNeeded", map[string]any{"configuration": 32}, outdated.want),
		"another key":                         forged,
		"signed again":                        signedAgain(r.t, good, nil, good.want),
		"another issuer":                      signedAgain(r.t, good, map[string]any{"iss": "urn:claviger:cluster:" + strings.Repeat("0", 64)}, `Invalid issuer|"iss"`),
		"expired":                             signedAgain(r.t, good, map[string]any{"exp": time.Now().Add(-5 * time.Minute).Unix()}, `has expired|"exp"`),
	}
}

// withStatus gives a result another TCB status, and changes values of its trustworthiness vector.
func withStatus(t *testing.T, c resultCase, status string, vector map[string]any, want string) resultCase {
	t.Helper()
	submodules := claimsOf(t, c)["submods"].(map[string]any)
	for _, submodule := range submodules {
		appraisal := submodule.(map[string]any)
		maps.Copy(appraisal["ear_trustworthiness_vector"].(map[string]any), vector)
		claims := appraisal["ear_verifier_claims"].(map[string]any)["github.com/claviger/claims/v1"].(map[string]any)
		claims["tcb"].(map[string]any)["status"] = status
	}
	return signedAgain(t, c, map[string]any{"submods": submodules}, want)
}

func claimsOf(t *testing.T, c resultCase) (claims map[string]any) {
	t.Helper()
	payload, err := base64.RawURLEncoding.DecodeString(strings.Split(c.Token, ".")[1])
	if err != nil {
		t.Fatal(err)
	}
	if err := json.Unmarshal(payload, &claims); err != nil {
		t.Fatal(err)
	}
	return claims
}

// signedAgain changes claims that no request can choose. It signs the result with a key of the test, which the case then trusts.
func signedAgain(t *testing.T, c resultCase, changes map[string]any, want string) resultCase {
	t.Helper()
	encoding := base64.RawURLEncoding
	parts := strings.Split(c.Token, ".")
	claims := claimsOf(t, c)
	maps.Copy(claims, changes)
	payload, err := json.Marshal(claims)
	if err != nil {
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
