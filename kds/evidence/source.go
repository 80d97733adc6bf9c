package evidence

import (
	"context"
	"fmt"
	"time"

	"github.com/claviger/claviger/attest"
)

// Source fetches collateral for a raw quote. The judge does not trust the result, and verifies it like any other collateral
// set.
type Source interface {
	Collateral(ctx context.Context, quote []byte) (*attest.Collateral, error)
}

// Timing of the queries to the source. Intel issues TCB info and revocation lists daily.
const (
	refreshAfter    = 24 * time.Hour   // age of the known sets at which the source is asked
	amdRefreshAfter = time.Hour        // counted from the last query, because AMD's lists last for weeks
	maxAnswerAge    = time.Minute      // for ForMembers and ForRoots
	retryAfter      = 15 * time.Second // between two queries for one kind of platform, after an answer or a failure
	fetchTimeout    = 10 * time.Second
)

// setsFromSource returns two sets from this node's source. The first is the pending set, which is the newest verified set that is not
// replicated yet. The second is the source's last answer. It first queries the source if that is due, or waits for a running query.
// If the source fails, the request continues with the known sets.
func (j *Judge) setsFromSource(ctx context.Context, h *verification, quote []byte, d Demand) [2]*candidate {
	pending, answer := j.memory.pendingSetAndAnswer(h.key, h.replicated.Meta)
	if j.source != nil && shouldAskSource(h, pending, answer, d) {
		c, err := j.askSource(ctx, h, quote)
		if err != nil {
			j.logger.WarnContext(ctx, "collateral source failed", "tee", h.key.TEE, "fmspc", fmt.Sprintf("%x", h.key.FMSPC), "error", err)
		} else {
			answer.candidate = c
		}
	}
	return [2]*candidate{pending.candidate, answer.candidate}
}

// shouldAskSource reports whether a query is due. If no set is known, a query is always due. That is so even right after a failure,
// because another request's evidence may have caused the failure. So a Source must limit its own retries while its server is down.
//
// In all other cases, a minimum time passes between two queries. After it, every demand except ForChannel causes a query.
// ForChannel causes one only when a refresh is due.
func shouldAskSource(h *verification, pending pendingSet, answer sourceAnswer, d Demand) bool {
	if h.replicated.Version == 0 && answer.candidate == nil {
		return true
	}
	wait := retryAfter
	if d != ForChannel && answer.candidate != nil {
		wait = maxAnswerAge
	}
	if h.now.Sub(answer.at).Abs() < wait {
		return false
	}
	if h.key.TEE == string(attest.SNP) {
		return d != ForChannel || h.now.Sub(answer.at) >= amdRefreshAfter
	}
	// A set is as old as its oldest part. The newer of the two known sets decides.
	newest := max(h.replicated.Meta.Oldest(), pending.put.Meta.Oldest())
	return d != ForChannel || h.now.Sub(time.Unix(newest, 0)) >= refreshAfter
}

// askSource sends one query for all waiting requests. The query continues even if the request that started it ends. Each request
// waits as long as its context allows, but at most fetchTimeout, because a source may ignore its context.
func (j *Judge) askSource(ctx context.Context, h *verification, quote []byte) (*candidate, error) {
	key := h.key
	now := h.now
	done := j.memory.fetches.DoChan(fmt.Sprintf("%s %x %s", key.TEE, key.FMSPC, key.CA), func() (any, error) {
		fetchCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), fetchTimeout)
		defer cancel()
		answer, err := j.fetchFromSource(fetchCtx, quote)
		j.memory.noteAnswer(key, answer, now)
		return answer, err
	})
	waitCtx, cancel := context.WithTimeout(ctx, fetchTimeout)
	defer cancel()
	select {
	case r := <-done:
		return r.Val.(*candidate), r.Err
	case <-waitCtx.Done():
		return nil, waitCtx.Err()
	}
}

// fetchFromSource queries the source once. With an error, the candidate is nil.
func (j *Judge) fetchFromSource(ctx context.Context, quote []byte) (*candidate, error) {
	c, err := j.source.Collateral(ctx, quote)
	if err != nil {
		return nil, err
	}
	if c == nil {
		return nil, ErrNoCollateral
	}
	return &candidate{Collateral: c, hash: c.Hash()}, nil
}
