package workload

import (
	"context"
	"time"

	"github.com/claviger/claviger/internal/refusal"
)

// This file has the rule for new ciphertext: its key version must come from an answer that is at most a Lease old. Otherwise a host
// could hide a rotation, and new data would get a key that a revoked build knows. Config.SealOffline accepts that for a while.

// briefWait is how long ForWriting waits for the cluster, if it could also use the last answer.
const briefWait = 2 * time.Second

// ForWriting returns the standing from which new ciphertext takes its key version, or why there must be none. Its question began
// after t, which is usually a Lease before the call, unless MayWriteOffline holds. The caller decides about Standing.Unconfirmed.
func (s *Session) ForWriting(ctx context.Context, t time.Time) (*Standing, error) {
	now := s.Current()
	if s.MayWrite(now, t) && !now.Unconfirmed && now.Epoch >= s.cfg.Cluster.Epoch() {
		return now, nil
	}
	if s.MayWriteOffline() && now.Err == nil { // the outage is not known yet
		briefCtx, cancel := context.WithTimeout(ctx, briefWait)
		defer cancel()
		if now, err := s.Allowed(briefCtx, t); err == nil {
			return now, nil
		}
	}
	if s.MayWriteOffline() {
		return s.Current(), nil
	}
	return s.Allowed(ctx, t)
}

// MayWrite reports whether a standing permits new ciphertext without a question. See ForWriting for t.
func (s *Session) MayWrite(now *Standing, t time.Time) bool {
	if !s.cfg.Cluster.Governed() { // such keys change only with a restore
		return !now.AnsweredAt.IsZero() && now.Verdict == nil && now.Epoch >= s.cfg.Cluster.Epoch()
	}
	return now.Err == nil && now.AskedAt.After(t)
}

// MayWriteOffline reports whether Config.SealOffline permits new ciphertext now. Any news of a change ends that.
func (s *Session) MayWriteOffline() bool {
	now := s.Current()
	if time.Since(now.AnsweredAt) >= s.cfg.SealOffline {
		return false
	}
	last := s.lastFailure.Load()
	isClosed := now.IsClosed() || (last != nil && refusal.RepairOf(*last) != refusal.NoRepair)
	knowsOfChange := now.Verdict != nil || now.Unconfirmed || isClosed || now.Epoch < s.cfg.Cluster.Epoch()
	return !knowsOfChange
}

// Allowed returns an answer to a question that began after t, or why there is none.
func (s *Session) Allowed(ctx context.Context, t time.Time) (*Standing, error) {
	now, err := s.Recent(ctx, t)
	if err == nil && now.Err == nil && now.Epoch < s.cfg.Cluster.Epoch() { // another request has met the nodes of a restore
		now, err = s.AnswerSince(ctx, now.AskedAt)
	}
	if err != nil {
		return nil, err
	}
	if now.Err != nil {
		return nil, now.Err
	}
	return now, nil
}
