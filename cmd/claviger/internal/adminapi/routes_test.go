package adminapi

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/cmd/internal/cli/clitest"
	"github.com/claviger/claviger/internal/sim/simworld"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/govern/governtest"
)

func TestTwoApproversUseEveryRoute(t *testing.T) {
	testtier.Long(t)
	succeeded.Clear()
	onSite(t, 1, func(s *site) {
		s.alice.get(openAPIPath).want("info.title", "Claviger admin API")
		s.alice.get("/v1/status").want("epoch", 1).want("signer", must(govern.ParseKey(governtest.New(1).Text())).Fingerprint())
		s.alice.get("/v1/teams/acme").want("created", 1).wantIn("members.0", strings.Fields(governtest.New(1).Text())[1])
		s.bob.get("/v1/policies/acme").want("policies.0.id", s.policyID)

		s.agree(allow("next"))
		s.writer.post(shop+"/secrets?id="+s.policyID, `{"name": "db", "value": "hunter2"}`).want("version", 1)
		s.bob.get(shop+"/secrets").want("secrets.0.size", 7)
		must(s.readSecret("next", "db"))
		cursor := s.bob.get(shop+"/audit").want("lines.0.name", "db").want("lines.0.build.measurement", measurement("next")).field("next")

		revocation := s.alice.preview(revoke("next")).want("loses.0.measurement", measurement("next")).field("statement")
		s.alice.get(shop+"/statements/"+revocation).want("state", "planned")
		s.alice.approve(revocation).want("state", "waiting")
		s.bob.get(shop+"/statements/"+revocation).want("missing", 1).want("loses.0.measurement", measurement("next"))
		s.bob.approve(revocation).want("state", "applied")
		if _, err := s.readSecret("next", "db"); !errors.Is(err, &api.Problem{Code: api.CodePolicyDenied}) {
			s.t.Errorf("the revoked build reads the secret: %v, want a denial", err)
		}
		s.bob.get(shop+"/audit?cursor="+cursor).want("lines", "[]").want("refusals.0.code", "policy_denied")

		unwanted := s.alice.plan(allow("unwanted"))
		s.alice.approve(unwanted).want("state", "waiting")
		s.bob.reject(unwanted).want("state", "rejected")
		s.bob.reject(unwanted).want("state", "rejected")
		s.alice.approve(unwanted).wantProblem("404 no_such_proposal")
		s.agree(rotate)
		s.bob.get(shop+"?id="+s.policyID).want("counter", 2).want("versions.1.state", "current").want("open", "[]")

		for _, done := range []string{allow("new"), revoke("next"), s.replacement(document("new", "old")), toJSON(object{"create": document("old", "new")})} {
			s.bob.preview(done).want("state", "unchanged")
		}
		checkAttestation(s)
	})
	for name, operation := range operations() {
		if _, found := succeeded.Load(operation["operationId"]); !found {
			t.Errorf("no successful response of %s was compared with openapi.json", name)
		}
	}
}

func checkAttestation(s *site) {
	reportData := api.ReportData{1}
	evidence := must(simworld.Attest(s.nodes.World, s.launch("new"))(s.t.Context(), reportData))
	attest := func(change func(*api.AttestRequest)) response {
		req := api.AttestRequest{Quote: evidence.Quote, Collateral: evidence.Collateral, Constraint: "POLICY:" + s.policyID, ReportData: &reportData}
		change(&req)
		return s.bob.post("/v1/attest", toJSON(req))
	}
	attest(func(*api.AttestRequest) {}).want("verdict.ok", true).wantIn("verdict.token", "eyJ").want("warnings", "[]")
	attest(func(r *api.AttestRequest) { r.ReportData = nil }).wantIn("warnings", "may be old")
	attest(func(r *api.AttestRequest) { r.ReportData = &api.ReportData{2} }).wantProblem("422 evidence_refused")
	attest(func(r *api.AttestRequest) { r.Constraint = "C:" + measurement("old") }).wantProblem("422 evidence_refused").want("verdict.code", "policy_denied")
	attest(func(r *api.AttestRequest) { r.Quote = r.Quote[:500] }).wantProblem("422 evidence_refused")
	attest(func(r *api.AttestRequest) { r.Constraint = "" }).wantProblem("400 invalid")
}

func TestOnlyWhatTheCallerSawIsSigned(t *testing.T) {
	testtier.Long(t)
	onSite(t, 1, func(s *site) {
		outdated := s.replacement(document("old", "new", "next"))
		overtaken := s.alice.plan(outdated)
		s.bob.approve(overtaken).wantProblem("404 no_such_proposal")
		s.alice.post("/v1/policies/acme/other/statements/"+overtaken+"/approve", "").wantProblem("404 no_such_proposal")
		s.agree(revoke("old"))

		journal := readOrEmpty("alice.journal")
		s.alice.approve(overtaken).wantProblem("409 stale")
		s.alice.preview(outdated).wantProblem("409 stale")
		s.alice.preview(toJSON(object{"rotate": true, "after": s.policyID})).wantProblem("409 stale")

		// Bob proposes the same change with another expiry.
		mine := s.alice.plan(rotate)
		his := s.bob.plan(toJSON(object{"rotate": true, "expires": s.nodes.World.Now().AddDate(0, 0, 3).Format(time.DateOnly)}))
		s.bob.approve(his).want("state", "waiting")
		s.alice.approve(mine).wantProblem("409 stale").wantIn("detail", his)
		s.alice.preview(rotate).want("state", "waiting").want("statement", his)
		if readOrEmpty("alice.journal") != journal {
			s.t.Error("a refused request has added to the journal")
		}
		s.alice.approve(his).want("state", "applied")
	})
}

func TestWaitingRevocationIsKept(t *testing.T) {
	testtier.Long(t)
	onSite(t, 1, func(s *site) {
		earlier := s.alice.plan(rotate)
		revocation := s.alice.plan(revoke("old"))
		s.alice.approve(revocation).want("state", "waiting")
		s.alice.get(shop+"/statements/"+earlier).want("ends.0.drops_removal", true)
		s.alice.approve(earlier).wantProblem("409 revocation_waiting").want("proposals.0.statement", revocation)
		s.writer.post(shop+"/secrets", `{"name": "db", "value": "x"}`).wantIn("warnings", revocation)

		s.agree(toJSON(object{"revoke": "C:" + measurement("new"), "include": []string{revocation}}))
		s.bob.get(shop).want("name", "acme/shop").want("document.allow", nil)
	})
}

func TestTokenCannotTakeOverAPolicy(t *testing.T) {
	testtier.Long(t)
	onSite(t, 1, func(s *site) {
		s.agree(rotate)
		refusesBobsProposal := func(command string) {
			s.runCommand(command + " --key bob")
			hash := s.alice.get(shop).field("open.0.statement")
			s.alice.get(shop+"/statements/"+hash).wantIn("warnings", "claviger policy approve")
			s.alice.approve(hash).wantProblem("403 command_only")
			s.alice.reject(hash).want("state", "rejected")
		}
		for _, change := range []func(*govern.Document){
			func(d *govern.Document) { d.Approvers.Threshold = 1 },
			func(d *govern.Document) { d.Approvers.Keys[1] = governtest.New(9).Text() },
			func(d *govern.Document) { d.Writers = append(d.Writers, governtest.New(9).Text()) },
			func(d *govern.Document) { d.Frozen = true },
		} {
			d := document("old", "new")
			change(d)
			s.alice.preview(s.replacement(d)).wantProblem("403 command_only")
			clitest.Write(s.t, "shop.json", toJSON(d))
			refusesBobsProposal("policy propose shop.json")
		}
		refusesBobsProposal("key disable acme/shop --key-version 1")
		refusesBobsProposal("key retire acme/shop --key-version 1 --lose-data-unsafe")
	})
}

func TestServersWithFewerRights(t *testing.T) {
	testtier.Long(t)
	onSite(t, 1, func(s *site) {
		const secret = `{"name": "db", "value": "x"}`
		readOnly := s.serve(serveFlags{keys: []string{"alice"}, readOnly: true})
		keyless := s.serve(serveFlags{})
		for c, want := range map[*caller]string{readOnly: "403 read_only", keyless: "403 no_key"} {
			c.get("/v1/status").want("read_only", true)
			hash := c.plan(revoke("old"))
			c.approve(hash).wantProblem(want)
			c.reject(hash).wantProblem(want)
			c.post(shop+"/secrets", secret).wantProblem(want)
		}
		for _, path := range []string{"/v1/policies/acme", shop + "/secrets", shop + "/audit"} {
			readOnly.get(path).want("code", nil)
			keyless.get(path).wantProblem("403 no_key")
		}
		keyless.preview(revoke("old")).want("loses_incomplete", true)
		s.alice.post(shop+"/secrets", secret).wantProblem("403 not_authorized")
		s.writer.get(shop + "/audit").wantProblem("403 not_authorized")
		s.writer.approve(s.writer.plan(rotate)).wantProblem("403 not_authorized")
		keyless.get(shop).want("open", "[]")
	})
}
