package api

// This file is for workloads of earlier releases, whose answers must not change. kds/old_workloads.go gives the reason.

// RevisionMandates is the first revision that understands operators other than the manifest's.
const RevisionMandates = 4

// OldMandate returns the part of a mandate for builds that know only the manifest's operators. That is the newest node policy that
// those operators have signed.
func OldMandate(signed []byte) []byte {
	if len(signed) == 0 || signed[0] != cborArrayOfOne { // not a chain, so old builds can read it
		return signed
	}
	list, err := parseMandates(signed)
	if err != nil || len(list) == 0 {
		return nil
	}
	// If the manifest's operators have signed a node policy, NextMandate has kept the newest one as the chain's first statement.
	if st, err := ParseAdmin(list[0].Statement); err != nil || st.Kind != AdminNodePolicy {
		return nil
	}
	raw, err := list[0].Marshal()
	if err != nil {
		return nil
	}
	return raw
}

// ForOldMandates changes the reply for a client that knows only the manifest's operators. The reply then shows the newest node
// policy that those operators have signed.
func (c *Cluster) ForOldMandates() error {
	m, err := ParseManifest(c.Manifest)
	if err != nil {
		return err
	}
	c.PolicySigned = OldMandate(c.PolicySigned)
	p, err := ParseNodePolicy(m, c.ClusterID, c.PolicySigned)
	c.NodePolicy = p.Version
	c.NodePolicyNow = p.Constraints
	return err
}

// laterCodes lists the codes that revision 1 does not know. For each, it gives the first revision that knows it, and the
// code that older clients get instead.
var laterCodes = map[Code]struct {
	since  uint64
	before Code
}{
	CodeNodeOutdated:   {2, CodeBadRequest},
	CodeClientOutdated: {2, CodeBadRequest},
	CodeQuota:          {9, CodeBusy},
	CodeNoSecret:       {12, CodeNotFound},
	CodeUnconfirmed:    {12, CodePolicyDenied},
	CodeDisabled:       {13, CodeNotFound},
	CodeClosed:         {20, CodeBusy},
}

// For returns the problem with a code that a client of that revision knows.
func (p *Problem) For(clientRevision uint64) *Problem {
	code := p.Code
	for code.Since() > clientRevision {
		code = laterCodes[code].before
	}
	if code == p.Code {
		return p
	}
	template := NewProblem(code, p.Detail)
	older := *p
	older.Type = template.Type
	older.Title = template.Title
	older.Status = template.Status
	older.Code = template.Code
	return &older
}
