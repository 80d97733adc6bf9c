package snpguest

import (
	"context"
	"fmt"

	"github.com/claviger/claviger/attest/snp"
	"github.com/claviger/claviger/internal/tsm"
)

// certificates returns the certificate of the key that signed a report, and its issuer's. The host's table comes first.
func (t *TEE) certificates(ctx context.Context, r *snp.Report, table []byte) (leaf, issuer []byte, err error) {
	leaf, issuer = snp.ParseTable(table, r.SigningKey)
	if r.SigningKey == snp.VCEK && t.config.Endorse != nil && !r.SignedBy(leaf) {
		leaf = nil // hosts can keep the certificate of their earlier firmware
	}
	providerAlone := r.SigningKey == snp.VLEK && leaf != nil && issuer == nil
	switch {
	case leaf != nil && issuer != nil:
		return leaf, issuer, nil
	case providerAlone && t.config.Issuer != nil:
		issuer, err = t.config.Issuer(ctx, r, leaf)
	case providerAlone:
		return nil, nil, noCertificate("the issuer of the VLEK")
	case t.config.Endorse != nil:
		leaf, issuer, err = t.config.Endorse(ctx, r)
	default:
		return nil, nil, noCertificate("the " + r.SigningKey.String())
	}
	if err != nil {
		return nil, nil, fmt.Errorf("snpguest: certificate of the key that signed the report: %w", err)
	}
	return leaf, issuer, nil
}

func noCertificate(key string) error {
	return &tsm.Fault{Need: tsm.NeedQuote, Err: fmt.Errorf("the host gave no certificate of %s that signed the report", key),
		Remedy: "name a directory or service for collateral, with 'collateral:' in the configuration, or let the host give its guests the certificates"}
}
