package main

import (
	"errors"
	"fmt"
	"os"
	"strings"
)

// unknownHash is neither a statement nor an allowed build.
var unknownHash = strings.Repeat("49", 32)

// callAdminRoutes calls the routes of 'claviger api' that the readings of adminAPIFolder leave out. The guest has just read its secrets.
func (s *site) callAdminRoutes() error {
	specification, err := s.sendAdminRequest(adminCall{route: "GET /v1/openapi.json"})
	if err != nil {
		return err
	}
	found := map[string]bool{}
	if err := documented(specification.Body, adminRoutePrefix, found); err != nil {
		return err
	}
	s.c.addRoutes(found)

	if _, err := s.createPolicyOverHTTP("acme/later"); err != nil {
		return err
	}
	calls := []adminCall{
		{route: "GET /v1/status", want: object{"read_only": false}},
		{route: "GET /v1/teams/acme", want: object{"created": 2.0}},
		{route: "GET /v1/policies/acme", want: object{"policies": []any{object{"name": shop}}}},

		{route: "GET /v1/status", withoutToken: true, want: object{"code": "wrong_token"}},
		{route: "POST /v1/status", want: object{"code": "wrong_method"}},
		{route: "GET /v1/missing", want: object{"code": "no_route"}},
		{route: "GET /v1/policies/acme/missing", want: object{"code": "not_found"}},
		{route: "GET " + shopPath + "/statements/" + unknownHash, want: object{"code": "no_such_proposal"}},
	}
	for _, secret := range secretRequests {
		calls = append(calls, adminCall{route: "POST " + shopPath + "/secrets", body: secret, want: object{"version": 2.0}})
	}
	const secrets = "POST " + shopPath + "/secrets"
	calls = append(calls,
		adminCall{route: secrets, body: object{"name": "db", "value": "late", "expected_version": 1}, want: object{"code": "stale"}},
		adminCall{route: secrets + "/delete", body: object{"name": "db", "expected_version": 2}, want: object{"version": 3.0}},
	)
	return errors.Join(s.sendAdminCalls(calls), s.findRecoveryGap(), s.planEachChange(), s.proposeAndWithdrawRevocation(), s.attestOverHTTP())
}

func (s *site) sendAdminCalls(calls []adminCall) error {
	var failures []error
	for _, call := range calls {
		_, err := s.callAdminAPI(call)
		failures = append(failures, err)
	}
	return errors.Join(failures...)
}

// findRecoveryGap reads the audit trail page by page, until it comes to the gap that the recovery has left.
func (s *site) findRecoveryGap() error {
	const maxPages = 10
	query := ""
	for range maxPages {
		page, err := s.callAdminAPI(adminCall{route: "GET " + shopPath + "/audit" + query})
		if err != nil {
			return err
		}
		if within([]any{object{"reason": "recovery"}}, page["gaps"]) {
			return nil
		}
		query = fmt.Sprint("?cursor=", page["next"])
	}
	return fmt.Errorf("the first %d pages of the audit trail have no gap for the recovery", maxPages)
}

func (s *site) planEachChange() error {
	policy, err := s.callAdminAPI(adminCall{route: "GET " + shopPath})
	if err != nil {
		return err
	}
	const plans = "POST " + shopPath + "/plans"
	return s.sendAdminCalls([]adminCall{
		{route: plans, body: object{"allow": "C:" + unknownHash}, want: object{"state": "planned"}},
		{route: plans, body: object{"rotate": true}, want: object{"state": "planned", "kind": "rotate-keys"}},
		{route: plans, body: object{"document": policy["document"], "after": policy["last"]}, want: object{"state": "unchanged"}},
		{route: plans, body: object{"rotate": true, "after": unknownHash}, want: object{"code": "stale"}},
		{route: plans, body: object{"revoke": "C:" + unknownHash}, want: object{"code": "not_listed"}},
		{route: plans, body: object{}, want: object{"code": "invalid"}},
	})
}

// proposeAndWithdrawRevocation revokes the guest's build with only one of the two signatures.
func (s *site) proposeAndWithdrawRevocation() error {
	competing, err := s.planChange(shop, object{"allow": "C:" + unknownHash})
	if err != nil {
		return err
	}
	revocation, err := s.planChange(shop, object{"revoke": orders})
	if err != nil {
		return err
	}
	workloads := []any{object{"measurement": strings.TrimPrefix(orders, "C:")}}
	err = s.sendAdminCalls([]adminCall{
		{route: "POST " + revocation + "/approve", want: object{"state": "waiting", "missing": 1.0}},
		{route: "GET " + revocation, want: object{"state": "waiting", "loses": workloads}},
		{route: "GET " + shopPath, want: object{"open": []any{object{"kind": "change", "revokes": true}}}},
		{route: "POST " + competing + "/approve", want: object{"code": "revocation_waiting"}},
	})
	if err != nil {
		return err
	}
	awaitsBob := reading{
		Args: signed([]string{"policy", "list", "acme", "--signer", "bob.pub"}, "alice"),
		Want: object{"roles": []any{object{"name": shop, "role": "approver"}}, "waiting": []any{object{"name": shop, "kind": "revocation"}}},
	}
	listErr := asError(s.compareReadings([]reading{awaitsBob}))
	_, err = s.callAdminAPI(adminCall{route: "POST " + revocation + "/reject", want: object{"state": "rejected"}})
	return errors.Join(listErr, err)
}

func (s *site) attestOverHTTP() error {
	quote, err := os.ReadFile(s.path("quote.bin")) // recoverCluster has written it
	if err != nil {
		return err
	}
	const attest = "POST /v1/attest"
	reportData := strings.Repeat("00", 64)
	return s.sendAdminCalls([]adminCall{
		{route: attest, body: object{"quote": quote, "constraint": orders, "report_data": reportData}, want: object{"verdict": object{"ok": true}}},
		{route: attest, body: object{"quote": quote, "constraint": "C:" + unknownHash, "report_data": reportData}, want: object{"code": "evidence_refused"}},
	})
}
