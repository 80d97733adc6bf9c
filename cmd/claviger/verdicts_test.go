package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/snp"
	"github.com/claviger/claviger/cmd/claviger/internal/verification"
	"github.com/claviger/claviger/cmd/internal/cli/clitest"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/attested"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/framing"
	"github.com/claviger/claviger/internal/sim/simcluster"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
	"github.com/claviger/claviger/kds/govern/governtest"
	"github.com/claviger/claviger/policy"
)

// A verdictCase is evidence of an SEV-SNP guest, and what the relying party asks about it.
type verdictCase struct {
	name            string
	debug, outdated bool
	revoked         bool                     // AMD revokes the issuer, which affects all later cases
	constraint      func(g sim.Image) string // nil means the recommended one of the production image
	noReportData    bool                     // the relying party forgets to name its report data
	otherReportData bool                     // the quote answers another challenge
	cause           []string                 // one of these is in the refusal; nil for the good case
}

var verdictCases = []verdictCase{
	{name: "good"},
	{name: "debug", debug: true, cause: []string{"debug", "contraindicated"}},
	{name: "outdated firmware", outdated: true, cause: []string{"overdue", "contraindicated"}},
	{name: "copied quote", otherReportData: true, cause: []string{"report data", "binding"}},
	{name: "no report data", noReportData: true, cause: []string{"report-data", "report_data", "ReportData"}},
	{name: "weak code", constraint: sim.Image.Constraint, cause: []string{"weak"}},
	{name: "contraindicated", debug: true, cause: []string{"debug", "contraindicated"},
		constraint: func(g sim.Image) string { return strings.Replace(g.Recommended(), "SEC:STALE", "SEC:INSECURE", 1) }},
	{name: "revoked issuer", revoked: true, cause: []string{"revo", "contraindicated"}},
}

// The cases that a verifier accepts on purpose.
var (
	// It is given no constraint, and says that it has not checked the code or the report data.
	withoutConstraint = []string{"no report data", "weak code"}
	// It signs no result, and SEC:INSECURE asks for a debug enclave.
	withoutResult = []string{"contraindicated"}
)

// verifiers has everything that tells an outsider whether to rely on an enclave. Each returns nil for "yes".
var verifiers = []struct {
	name, variant string
	accepts       []string
	verify        func(q *question) error
}{
	{"claviger quote verify", "without a constraint", withoutConstraint, func(q *question) error {
		return q.command(q.offline("quote", "verify", "--quote", "quote.bin", "--bundle", "bundle.json")...)
	}},
	{"claviger quote verify", "", withoutResult, func(q *question) error {
		return q.command(q.offline("quote", "verify", "--quote", "quote.bin", "--bundle", "bundle.json", "--constraint", q.constraint)...)
	}},
	{"claviger quote verify", "--batch", withoutResult, (*question).askBatch},
	{"claviger evidence verify", "", withoutResult, func(q *question) error {
		return q.command(q.offline("evidence", "verify", "snp", "report=report", "leaf=leaf", "intermediate=issuer", "crl=crl",
			"--constraint", q.constraint)...)
	}},
	// It tests a policy file and not a peer, so it takes neither a constraint nor report data.
	{"claviger policy check", "", append([]string{"copied quote"}, withoutConstraint...), func(q *question) error {
		args := []string{"policy", "check", "policy.yaml", "--quote", "quote.bin", "--bundle", "bundle.json", "--root", "root.pem"}
		if out, err := q.output("", append(args, "--json")...); err == nil && !strings.Contains(out, `"unchecked":["report_data"]`) {
			q.t.Errorf("policy check does not say that the report data is unchecked: %s", out)
		}
		return q.command(args...)
	}},
	{"claviger attest", "without a constraint", withoutConstraint, func(q *question) error { return q.command(q.attestArgs()...) }},
	{"claviger attest", "", nil, func(q *question) error { return q.command(append(q.attestArgs(), "--constraint", q.constraint)...) }},
	{"claviger attest verify", "", nil, func(q *question) error {
		clitest.Write(q.t, "result.jwt", q.requestVerdict(nil).Token)
		return q.command(q.withReportData("attest", "verify", "result.jwt", "--cluster", "cluster.json", "--constraint", q.constraint)...)
	}},
	// This is POST /v1/attest of a node. Its caller may be the enclave, which passes the token on, so report data is optional.
	{"kds/client.Client.Attest", "", []string{"no report data"}, func(q *question) error {
		if v := q.requestVerdict(q.reportData); !v.OK {
			return fmt.Errorf("%s: %s: %v", v.Stage, v.Error, v.Failures)
		}
		return nil
	}},
	{"kds/client.TokenVerifier.Verify", "", nil, func(q *question) error {
		tokens := succeeds(q.client.TokenVerifier(q.t.Context()))(q.t)
		_, err := tokens.Verify(q.requestVerdict(nil).Token, time.Now(), client.Expect{Constraint: q.constraint, ReportData: q.reportData})
		return err
	}},
	// It returns the public key that the report data binds, so the caller names none, and a copy gives nobody the private key.
	{"enclave/attested.Verify", "", append([]string{"copied quote", "no report data"}, withoutResult...), func(q *question) error {
		_, err := attested.Verify(q.document, attested.Expect{
			Verifier:   succeeds(attest.NewVerifier(attest.Config{Root: q.world.Root()}))(q.t),
			Constraint: succeeds(policy.ParseConstraint(q.constraint))(q.t),
			Now:        time.Now(),
		})
		return err
	}},
}

func TestVerifiersRefuseTheBadCases(t *testing.T) {
	testtier.Long(t)
	site := newVerdictSite(t)
	for _, c := range verdictCases {
		q := site.ask(c)
		for _, v := range verifiers {
			err := v.verify(q)
			t.Logf("%s %s | %s | accepted: %t", v.name, v.variant, c.name, err == nil)
			namesCause := err != nil && slices.ContainsFunc(c.cause, func(s string) bool { return strings.Contains(err.Error(), s) })
			if wantAccepted := c.cause == nil || slices.Contains(v.accepts, c.name); wantAccepted && err != nil {
				t.Errorf("%s %s refuses the case %q: %v", v.name, v.variant, c.name, err)
			} else if !wantAccepted && !namesCause {
				t.Errorf("%s %s, case %q: got %v, want a refusal with one of %q", v.name, v.variant, c.name, err, c.cause)
			}
		}
	}
}

func TestLogWatchRefusesAShrunkLog(t *testing.T) {
	testtier.Long(t)
	site := newVerdictSite(t)
	const cluster = " --cluster cluster.json --sim world.json"
	for _, dir := range []string{"short", "long"} {
		site.mustRun("key derive --machine m --image orders --purpose aes-256 --generation 1 --name " + dir + cluster)
		site.mustRun("log publish " + dir + cluster)
	}
	site.mustRun("log watch long --cluster cluster.json --seen head")
	for flags, want := range map[string]string{"--seen head": "ROLLED BACK", "": "--seen is missing"} {
		err := site.command(strings.Fields("log watch short --cluster cluster.json " + flags)...)
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("log watch %s: got %v, want a refusal with %q", flags, err, want)
		}
	}
}

// verdictSite is a cluster whose files are in the working directory.
type verdictSite struct {
	t      *testing.T
	world  *sim.World
	client *client.Client
}

var verdictImage = sim.Image{Kind: enclave.SNP, Name: "orders", Version: "1"}

func newVerdictSite(t *testing.T) *verdictSite {
	t.Chdir(t.TempDir())
	world := succeeds(sim.CreateWorld("world.json"))(t)
	nodes := succeeds(simcluster.Start(t.Context(), world, "nodes", simcluster.Slots[:1], slog.New(slog.DiscardHandler)))(t)
	t.Cleanup(func() { nodes.Close() })
	c := succeeds(nodes.Client(nil))(t)
	t.Cleanup(func() { c.Close() })

	clitest.Write(t, "cluster.json", string(succeeds(nodes.File().Marshal())(t)))
	if err := verification.WriteRoot("root.pem", world.Root()); err != nil {
		t.Fatal(err)
	}
	const document = "policy: acme/orders\napprovers: {threshold: 1, keys: [%q]}\n" +
		"allow:\n  - snp: {measurement: \"%x\", kernel_hashes: true, processors: [genoa]}\n"
	clitest.Write(t, "policy.yaml", fmt.Sprintf(document, strings.TrimSpace(governtest.New(1).Text()), verdictImage.Measurement()))
	return &verdictSite{t: t, world: world, client: c}
}

func (s *verdictSite) output(stdin string, args ...string) (string, error) {
	var out strings.Builder
	if code := run(s.t.Context(), args, nil, strings.NewReader(stdin), &out, &out); code != 0 {
		return "", fmt.Errorf("exit code %d: %s", code, &out)
	}
	return out.String(), nil
}

func (s *verdictSite) command(args ...string) error {
	_, err := s.output("", args...)
	if err != nil { // leave out the tables, whose row "debug" would pass for a cause
		return errors.New(strings.NewReplacer("\ndebug ", "\n", "\nreport data ", "\n").Replace(err.Error()))
	}
	return nil
}

func (s *verdictSite) mustRun(line string) {
	s.t.Helper()
	succeeds(s.output("", strings.Fields(line)...))(s.t)
}

// A question is a case whose evidence has been made, and written to files.
type question struct {
	*verdictSite
	quote, bundle, document []byte
	constraint              string
	reportData              *api.ReportData
}

func (s *verdictSite) ask(c verdictCase) *question {
	t, image := s.t, verdictImage
	q := &question{verdictSite: s, constraint: image.Recommended(), reportData: &api.ReportData{1}}
	if c.constraint != nil {
		q.constraint = c.constraint(image)
	}
	var options []sim.MachineOption
	if c.outdated {
		options = append(options, sim.OutOfDateTCB())
	}
	if c.revoked {
		s.world.PKI().RevokeAMD(s.world.Now().Add(-time.Minute))
	}
	image.Debug = c.debug
	guest := succeeds(succeeds(s.world.Machine(c.name, options...))(t).Launch(image))(t)
	q.quote = succeeds(guest.Quote(t.Context(), *q.reportData))(t)
	if c.otherReportData {
		q.reportData = &api.ReportData{2}
	}
	if c.noReportData {
		q.reportData = nil
	}

	collateral := succeeds(s.world.Collateral(t.Context(), q.quote))(t)
	q.bundle = succeeds(collateral.Marshal())(t)
	app := attested.Config{Quote: guest.Quote, Collateral: s.world.Collateral, KeyType: "x25519", PublicKey: make([]byte, 32), Clock: time.Now}
	q.document = succeeds(succeeds(attested.NewSource(app))(t).Document(t.Context()))(t)
	q.writeFiles(collateral.AMDCRL)
	return q
}

func (q *question) writeFiles(crl []byte) {
	files := map[string][]byte{"quote.bin": q.quote, "bundle.json": q.bundle, "crl": crl}
	rest := q.quote[len("claviger/evidence/v1\x00")+1:]
	for _, part := range []string{"report", "leaf", "issuer"} {
		var err error
		if files[part], rest, err = framing.First(rest, snp.MaxCertificate); err != nil {
			q.t.Fatal(err)
		}
	}
	for name, raw := range files {
		if err := os.WriteFile(name, raw, 0o600); err != nil {
			q.t.Fatal(err)
		}
	}
}

func (q *question) withReportData(args ...string) []string {
	if q.reportData == nil {
		return args
	}
	return append(args, "--report-data", fmt.Sprintf("%x", q.reportData[:]))
}

func (q *question) offline(args ...string) []string {
	return q.withReportData(append(args, "--root", "root.pem")...)
}

func (q *question) attestArgs() []string {
	return q.withReportData("attest", "--cluster", "cluster.json", "--sim", "world.json", "--quote", "quote.bin", "--bundle", "bundle.json")
}

func (q *question) askBatch() error {
	line := map[string]any{"quote": "quote.bin", "amd_crl": "crl", "at": time.Now().Unix()}
	if q.reportData != nil {
		line["report_data"] = q.reportData
	}
	out, err := q.output(string(succeeds(json.Marshal(line))(q.t)), "quote", "verify", "--batch", "-", "--root", "root.pem", "--constraint", q.constraint)
	if err != nil || strings.HasPrefix(out, `{"ok":true`) {
		return err
	}
	refusal, _, _ := strings.Cut(out, `"claims"`)
	return errors.New(refusal)
}

// requestVerdict asks the cluster. Somebody who has copied a quote names no report data, or that of the copy.
func (q *question) requestVerdict(reportData *api.ReportData) api.Verdict {
	req := api.AttestRequest{Quote: q.quote, Collateral: q.bundle, Constraint: q.constraint, ReportData: reportData}
	return succeeds(q.client.Attest(q.t.Context(), req))(q.t)
}

func succeeds[T any](value T, err error) func(*testing.T) T {
	return func(t *testing.T) T {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return value
	}
}
