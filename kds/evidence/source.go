package evidence

import (
	"context"
	"fmt"
	"time"

	"github.com/claviger/claviger/attest"
)

// Source fetches collateral for a raw quote. What it returns is verified like
// anybody's.
type Source interface {
	Collateral(ctx context.Context, quote []byte) (*attest.Collateral, error)
}

// How the source is used. Intel issues TCB info and revocation lists daily.
const (
	refreshAfter = 24 * time.Hour   // age of what is known at which the source is asked, too
	listsAfter   = time.Hour        // the same since the last question for AMD's lists, whose age says nothing: they are issued for weeks
	answerAge    = time.Minute      // until then an answer does for members without another question
	retryAfter   = 15 * time.Second // between two questions for one kind of platform, after an answer or a failure
	fetchLimit   = 10 * time.Second // of one question
)

// own returns what the source of this node has said, newest last: what is kept
// of earlier answers, and what it says now if it is due to be asked. A source
// that is being asked already is waited for, by everybody whose decision hangs
// on it. Its failure is not the request's: whatever made us ask decides.
func (j *Judge) own(ctx context.Context, h *verification, quote []byte, d Demand) [2]*candidate {
	kept, said := j.memory.of(h.key, h.known.Meta)
	if j.source != nil && due(h, kept, said, d) {
		c, err := j.ask(ctx, h, quote)
		if err != nil {
			j.logger.WarnContext(ctx, "collateral source failed", "tee", h.key.TEE, "fmspc", fmt.Sprintf("%x", h.key.FMSPC), "error", err)
		} else {
			said.candidate = c
		}
	}
	return [2]*candidate{kept.candidate, said.candidate}
}

// due decides whether to ask the source. Where nothing is known it is asked by
// everybody, also right after a failure, which may have been of somebody else's
// evidence. A source that is down remembers that for itself.
func due(h *verification, kept kept, said answer, d Demand) bool {
	if h.known.Version == 0 && said.candidate == nil {
		return true
	}
	wait := retryAfter
	if d != ForChannel && said.candidate != nil {
		wait = answerAge
	}
	if h.now.Sub(said.at).Abs() < wait {
		return false
	}
	if h.key.TEE == string(attest.SNP) {
		return d != ForChannel || h.now.Sub(said.at) >= listsAfter
	}
	newest := max(h.known.Meta.Oldest(), kept.put.Meta.Oldest())
	return d != ForChannel || h.now.Sub(time.Unix(newest, 0)) >= refreshAfter
}

// ask puts the question once for all who wait. It outlives the request that
// made it; each request waits as long as its own context allows, and no longer
// than the question may take: a source may ignore its context.
func (j *Judge) ask(ctx context.Context, h *verification, quote []byte) (*candidate, error) {
	key, now := h.key, h.now
	done := j.memory.questions.DoChan(fmt.Sprintf("%s %x %s", key.TEE, key.FMSPC, key.CA), func() (any, error) {
		limited, cancel := context.WithTimeout(context.WithoutCancel(ctx), fetchLimit)
		defer cancel()
		var said *candidate
		c, err := j.source.Collateral(limited, quote)
		if err == nil && c == nil {
			err = ErrNoCollateral
		}
		if err == nil {
			said = &candidate{Collateral: c, hash: c.Hash()}
		}
		j.memory.answered(key, said, now)
		return said, err
	})
	patient, cancel := context.WithTimeout(ctx, fetchLimit)
	defer cancel()
	select {
	case r := <-done:
		return r.Val.(*candidate), r.Err
	case <-patient.Done():
		return nil, patient.Err()
	}
}
