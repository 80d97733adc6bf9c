package adminapi

import (
	"context"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/internal/userinput"
	"github.com/claviger/claviger/kds/api"
)

type attestReply struct {
	Verdict api.Verdict `json:"verdict"`
	withWarnings
}

// attestEvidence succeeds only for genuine evidence that has the report data and satisfies a constraint, so that a caller may
// check just the HTTP status.
func (r *request) attestEvidence(ctx context.Context) (reply, error) {
	var in api.AttestRequest
	if err := r.decodeBody(&in); err != nil {
		return nil, err
	}
	if in.Constraint == "" {
		return nil, invalidf("constraint is missing: without it, any genuine enclave would pass")
	}
	if in.ReportData == nil {
		return nil, invalidf("report_data is missing: without it, a copy of somebody else's quote would pass")
	}
	constraint, err := userinput.ParseConstraint("constraint", in.Constraint)
	if err != nil {
		return nil, err
	}
	in.Constraint = constraint.String()

	out := &attestReply{}
	err = r.cluster.WithCompliantMember(ctx, func(ctx context.Context, v *connect.View) (err error) {
		if err := v.Target.MayJudge(); err != nil {
			return err
		}
		out.Verdict, err = v.Client.Attest(ctx, in)
		return err
	})
	if err != nil {
		return nil, err
	}
	if !out.Verdict.OK {
		p := problemf(codeEvidenceRefused, "%s", out.Verdict.Error)
		p.Verdict = &out.Verdict
		return nil, p
	}
	return out, nil
}
