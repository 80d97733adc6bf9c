package kds

import (
	"context"
	"encoding/json"
	"errors"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/ear"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/evidence"
	"github.com/claviger/claviger/policy"
)

// Attest returns a verdict on a quote, and signs it as an attestation result. It is for relying parties that do not verify quotes
// themselves. If the evidence is refused, Attest returns a signed refusal and no error. An error is an *api.Problem, and means that
// there is no verdict. Attest writes nothing to the log.
func (s *Service) Attest(ctx context.Context, req api.AttestRequest) (api.Verdict, error) {
	v, err := s.judgeQuote(ctx, req)
	return v, s.finishRequest("attest", err)
}

func (s *Service) judgeQuote(ctx context.Context, req api.AttestRequest) (api.Verdict, error) {
	if err := req.Check(); err != nil {
		return api.Verdict{}, err
	}
	var constraint policy.Constraint
	if req.Constraint != "" {
		var err error
		if constraint, err = policy.ParseConstraint(req.Constraint); err != nil {
			return api.Verdict{}, err
		}
	}
	if err := s.store.Read(ctx); err != nil { // a removed node must not answer
		return api.Verdict{}, err
	}
	view, _, err := s.liveView()
	if err != nil {
		return api.Verdict{}, err
	}
	verdict := api.Verdict{ClusterID: view.ClusterID, Epoch: view.Epoch, Time: s.judge.Now(), Constraint: constraint.String()}
	a, err := s.assessQuote(ctx, req)
	if err != nil {
		return s.signRejection(req, verdict, err)
	}
	verdict.Time = a.Now()
	if err := s.checkMachine(a); err != nil {
		return s.signUnlisted(req, verdict, err)
	}
	return s.appraiseAndSign(req, verdict, a, constraint)
}

func (s *Service) assessQuote(ctx context.Context, req api.AttestRequest) (*evidence.Assessment, error) {
	quote, err := unwrapReport(req.Quote)
	if err != nil {
		return nil, err
	}
	a, err := s.judge.Assess(ctx, quote, req.Collateral, evidence.ForChannel)
	if err != nil {
		return a, err
	}
	if a.Verified().Claims().Collateral.EarliestExpiry.Before(a.Now()) {
		return nil, &attest.Error{Stage: attest.StageCollateral, Err: errCollateralExpired, Hint: "fetch current collateral"}
	}
	return a, nil
}

// errCollateralExpired refuses expired collateral. The node policy can grant a grace period for expired collateral, but that
// period does not apply to relying parties.
var errCollateralExpired = errors.New("kds: the collateral has expired, so it cannot support an attestation result")

// signRejection returns the signed verdict on evidence that is not genuine. err is the error from assessing that evidence. If err
// does not amount to a verdict, signRejection returns an error instead.
func (s *Service) signRejection(req api.AttestRequest, verdict api.Verdict, err error) (api.Verdict, error) {
	verdict, err = refusalAsVerdict(verdict, s.withholdVerdict(err))
	if err != nil {
		return api.Verdict{}, err
	}
	return s.signVerdict(req, verdict, ear.Reject(attest.Stage(verdict.Stage)), verdict.Time.Add(ear.DefaultLifetime))
}

// signUnlisted returns the signed refusal of evidence from an unlisted machine. All of that evidence may be forged, so neither
// the verdict nor the token repeats or rates any of it.
func (s *Service) signUnlisted(req api.AttestRequest, verdict api.Verdict, denial error) (api.Verdict, error) {
	verdict, err := refusalAsVerdict(verdict, s.withholdVerdict(denial))
	if err != nil {
		return api.Verdict{}, err
	}
	appraisal := ear.Appraisal{Label: ear.LabelUnverified, Status: ear.Contraindicated}
	appraisal.Verdict.Failures = earFailures(verdict.Failures)
	return s.signVerdict(req, verdict, appraisal, verdict.Time.Add(ear.DefaultLifetime))
}

func earFailures(failures []api.Failure) (converted []ear.Failure) {
	for _, f := range failures {
		converted = append(converted, ear.Failure(f))
	}
	return converted
}

// appraiseAndSign returns the verdict on genuine evidence. It checks the report data before the constraint, because the report data
// identifies the enclave that the caller asks about.
func (s *Service) appraiseAndSign(req api.AttestRequest, verdict api.Verdict, a *evidence.Assessment, c policy.Constraint) (api.Verdict, error) {
	claims := a.Verified().Claims()
	var err error
	if verdict.Claims, err = json.Marshal(claims); err != nil {
		return api.Verdict{}, err
	}
	verdict.Status = string(claims.TCB.Status)
	verdict.Advisories = claims.TCB.Advisories
	verdict.TCBDate = claims.TCB.Date
	verdict.OK = true // until one of the checks below fails

	var reportDataErr error
	if req.ReportData != nil {
		reportDataErr = checkReportData(claims, *req.ReportData)
	}
	var policyResult ear.Policy
	if reportDataErr != nil {
		verdict, err = refusalAsVerdict(verdict, reportDataErr)
	} else if !c.IsZero() {
		verdict, policyResult, err = s.applyConstraint(verdict, a, c)
	} else if denial := s.checkWithoutConstraint(a); denial != nil {
		verdict, err = refusalAsVerdict(verdict, s.withholdVerdict(denial))
	}
	if err != nil {
		return api.Verdict{}, err
	}

	appraisal, err := ear.Appraise(claims, policyResult)
	if err != nil {
		return api.Verdict{}, err
	}
	appraisal.Verdict.Failures = earFailures(verdict.Failures)
	if req.ReportData != nil && reportDataErr == nil {
		appraisal.EvidenceNonce = req.ReportData[:]
	}
	return s.signVerdict(req, verdict, appraisal, tokenExpiry(verdict.Time, claims))
}

// applyConstraint checks genuine evidence against a constraint or policy. It returns the verdict, which includes any
// denial. It also returns the outcome of the check in the form that package ear needs for the attestation result.
func (s *Service) applyConstraint(verdict api.Verdict, a *evidence.Assessment, c policy.Constraint) (api.Verdict, ear.Policy, error) {
	condition, err := s.lookUpCondition(c)
	if err != nil {
		return api.Verdict{}, ear.Policy{}, err
	}
	if condition.policy != nil { // a relying party cannot know that a revocation may have been lost
		if err := s.checkConfirmed(condition.policy); err != nil {
			return api.Verdict{}, ear.Policy{}, err
		}
	}
	denial := condition.checkEvidence(a.Verified(), a.Now()) // and not authorize, because the evidence need not be the caller's own
	if denial == nil {
		denial = s.checkForToken(&condition, a)
	}
	result, err := earPolicyOf(c, denial)
	if err != nil {
		return api.Verdict{}, ear.Policy{}, err
	}
	result.Executables = condition.rateExecutables(a.Verified(), verdict.Time, result.Failures)
	if denial != nil {
		verdict, err = refusalAsVerdict(verdict, s.withholdVerdict(denial))
	}
	return verdict, result, err
}

// refusalAsVerdict puts a refusal of evidence, or a denial by a policy, into the verdict. It returns all other errors unchanged.
func refusalAsVerdict(v api.Verdict, err error) (api.Verdict, error) {
	p := problemOf(err)
	if p.Code != api.CodeEvidenceRefused && p.Code != api.CodePolicyDenied {
		return api.Verdict{}, err
	}
	v.OK = false
	v.Code = p.Code
	v.Stage = p.Stage
	v.Error = p.Detail
	v.Failures = p.Failures
	return v, nil
}
