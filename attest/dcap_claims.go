package attest

import (
	"github.com/claviger/claviger/attest/pck"
	"github.com/claviger/claviger/attest/sgx"
	"github.com/claviger/claviger/attest/tcb"
	"github.com/claviger/claviger/attest/tdx"
)

// buildClaims returns the claims that a verified DCAP quote, its chain and its collateral prove. The result shares no
// memory with the quote.
func (v *Verifier) buildClaims(q *Quote, chain *pck.Chain, set *collateralSet, result tcb.Result) Claims {
	claims := Claims{
		TEE:          q.TEE(),
		QuoteVersion: q.Version(),
		Root:         v.Root(),
		ReportData:   q.ReportData(),
		Platform:     platformFromChain(chain),
		TCB:          tcbClaims(result, set.info.EvaluationNumber),
		Collateral:   set.claimsWithChainExpiry(chain.NotAfter()),
	}
	if q.tdx != nil {
		claims.TDX = tdxClaims(q.tdx)
		claims.Debug = q.tdx.Body.Debug()
	} else {
		claims.SGX = sgxClaims(&q.sgx.Report)
		claims.Debug = q.sgx.Report.Debug()
	}
	return claims
}

func sgxClaims(r *sgx.Report) *SGXClaims {
	return &SGXClaims{
		MREnclave:    r.MREnclave,
		MRSigner:     r.MRSigner,
		ISVProdID:    r.ISVProdID,
		ISVSVN:       r.ISVSVN,
		Attributes:   r.Attributes,
		MiscSelect:   r.MiscSelect,
		CPUSVN:       r.CPUSVN,
		ConfigID:     r.ConfigID,
		ConfigSVN:    r.ConfigSVN,
		ISVFamilyID:  r.ISVFamilyID,
		ISVExtProdID: r.ISVExtProdID,
	}
}

func tdxClaims(q *tdx.Quote) *TDXClaims {
	b := &q.Body
	c := &TDXClaims{
		MRTD:           b.MRTD,
		RTMR:           b.RTMR,
		MRSEAM:         b.MRSEAM,
		MRSignerSEAM:   b.MRSignerSEAM,
		SEAMAttributes: b.SEAMAttributes,
		TDAttributes:   b.TDAttributes,
		XFAM:           b.XFAM,
		MRConfigID:     b.MRConfigID,
		MROwner:        b.MROwner,
		MROwnerConfig:  b.MROwnerConfig,
		TEETCBSVN:      b.TEETCBSVN,
	}
	if q.Body15 != nil {
		c.TEETCBSVN2 = new(q.Body15.TEETCBSVN2)
		c.MRServiceTD = new(q.Body15.MRServiceTD)
	}
	return c
}

// tcbClaims converts the result of tcb.Evaluate. It need not copy the slices of r, because Evaluate allocates them for
// each call.
func tcbClaims(r tcb.Result, evaluation int) TCBClaims {
	part := func(p tcb.Part) TCBPart { return TCBPart{p.Status, p.Date, p.Advisories} }
	c := TCBClaims{
		Status:           r.Status,
		Advisories:       r.Advisories,
		Date:             r.Date,
		EvaluationNumber: evaluation,
		Platform:         part(r.Platform),
		QE:               part(r.QE),
		Unknown:          r.Unknown,
	}
	if r.Module != nil {
		c.Module = new(part(*r.Module))
	}
	return c
}
