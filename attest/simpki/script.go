package simpki

import (
	"fmt"
	"math/big"
	"time"
)

// events holds the script of a PKI: the TCB recoveries and revocations that callers have added, in the order of the calls.
type events struct {
	recoveries []time.Time // when each recovery was published, which is the date of its TCB levels
	inForce    []time.Time // when each recovery came into force for standard collateral
	revoked    []revocation
	total      int // set by visibleEvents: the number of events in the whole script, visible or not
}

// revocation records that an issuer lists a certificate as revoked, starting at a given time.
type revocation struct {
	issuer string // a CA, rootIssuer or amdRootIssuer
	serial *big.Int
	from   time.Time
}

const rootIssuer = "root"

// Revoke puts the platform's PCK certificate on its CA's revocation list, from the given time on.
func (p *PKI) Revoke(m *Platform, at time.Time) {
	p.revoke(revocation{string(m.ca), m.pck.cert.SerialNumber, at})
}

// RevokeCA puts a PCK CA's certificate on the root's revocation list, from the given time on. It fails with ErrConfig for
// an unknown CA.
func (p *PKI) RevokeCA(ca CA, at time.Time) error {
	a, ok := p.ca[ca]
	if !ok {
		return fmt.Errorf("%w: no CA %.32q; use platform or processor", ErrConfig, ca)
	}
	p.revoke(revocation{rootIssuer, a.cert.SerialNumber, at})
	return nil
}

// RevokeTCBSigning puts the certificate that signs collateral on the root's revocation list, from the given time on.
func (p *PKI) RevokeTCBSigning(at time.Time) {
	p.revoke(revocation{rootIssuer, p.currentSigner().cert.SerialNumber, at})
}

// ReplaceTCBSigning gives the PKI a new certificate and key for signing collateral, as Intel reissues its own. What was
// signed before stays valid until it expires or the old certificate is revoked.
func (p *PKI) ReplaceTCBSigning() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.signerReplacements++
	signer, err := p.issueNumbered(&p.root, signingName, p.signerReplacements, signLife, notCA)
	if err != nil {
		return err
	}
	p.signer = signer
	p.cached = nil
	return nil
}

func (p *PKI) revoke(r revocation) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.events.revoked = append(p.events.revoked, r)
}

// maxRecoveries limits the TCB recoveries of one PKI.
const maxRecoveries = 100

// Recover performs a TCB recovery at the given time. The evaluation number rises by one, and only a newer microcode is up to
// date from then on. Existing platforms are out of date until PKI.Platform creates them again. It fails with ErrConfig if
// recoveries are not added in order of time, or if there would be more than 100.
func (p *PKI) Recover(at time.Time) error { return p.Announce(at, at) }

// Announce publishes a TCB recovery that comes into force later, as Intel does. Until then, only EarlyCollateralFor
// includes it. Platforms that are created after the call already have the new firmware. The rules of Recover apply.
func (p *PKI) Announce(published, inForce time.Time) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	n := len(p.events.recoveries)
	outOfOrder := n > 0 && (published.Before(p.events.recoveries[n-1]) || inForce.Before(p.events.inForce[n-1]))
	if n >= maxRecoveries || inForce.Before(published) || outOfOrder {
		return fmt.Errorf("%w: TCB recovery of %s, in force at %s, after %d others",
			ErrConfig, published.UTC().Format(time.RFC3339), inForce.UTC().Format(time.RFC3339), n)
	}
	p.events.recoveries = append(p.events.recoveries, published)
	p.events.inForce = append(p.events.inForce, inForce)
	return nil
}

// recoveryCount returns the number of TCB recoveries in the script.
func (p *PKI) recoveryCount() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.events.recoveries)
}

// eventsUntil returns the events that are in force at the given time.
func (p *PKI) eventsUntil(at time.Time) events { return p.visibleEvents(at, standardUpdate) }

// visibleEvents is like eventsUntil. If early is true, it also includes recoveries that are published but not yet in force.
func (p *PKI) visibleEvents(at time.Time, early bool) (e events) {
	p.mu.Lock()
	defer p.mu.Unlock()
	e.total = len(p.events.recoveries) + len(p.events.revoked)
	for i, published := range p.events.recoveries {
		isInForce := !p.events.inForce[i].After(at)
		isPublished := !published.After(at)
		if isInForce || (early && isPublished) {
			e.recoveries = append(e.recoveries, published)
		}
	}
	for _, r := range p.events.revoked {
		if !r.from.After(at) {
			e.revoked = append(e.revoked, r)
		}
	}
	return e
}

// currentSigner returns the authority that currently signs collateral.
func (p *PKI) currentSigner() authority {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.signer
}
