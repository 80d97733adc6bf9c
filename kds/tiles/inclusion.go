package tiles

import (
	"context"
	"errors"
	"fmt"
	"io/fs"

	"golang.org/x/mod/sumdb/tlog"
)

// LeafChecker reads the published head of each epoch, and returns a function that checks single leaves against these heads.
// The function reads tiles until ctx ends. Pass it the epoch in the leaf's record, and the leaf's index.
//
// It returns ErrOtherLog if the log of that epoch has another leaf at the index, and ErrUnpublished if that log does not reach
// the index. The log of a later epoch also proves a leaf, because it begins with the leaves that its recovery has kept.
func (w *Watcher) LeafChecker(ctx context.Context) (func(epoch, index uint64, leaf [32]byte) error, error) {
	latest, err := w.Place.readLatestEpoch(ctx)
	if err != nil {
		return nil, err
	}
	var logs publishedLogs
	for epoch := latest; epoch > 0; epoch-- { // bounded, because the cluster must have signed the latest epoch
		head, hashes, err := w.openWitnessedLog(ctx, epoch)
		provesNothing := errors.Is(err, fs.ErrNotExist) || errors.Is(err, ErrWitnesses)
		if provesNothing && epoch < latest {
			continue
		}
		if err != nil {
			return nil, err
		}
		logs = append(logs, epochLog{head, hashes})
	}
	return logs.checkLeaf, nil
}

type publishedLogs []epochLog

func (logs publishedLogs) checkLeaf(epoch, index uint64, leaf [32]byte) error {
	verdict := ErrUnpublished
	for _, log := range logs {
		if log.Epoch < epoch || index >= uint64(log.N) {
			continue
		}
		proof, err := tlog.ProveRecord(log.N, int64(index), log.hashes)
		if err != nil {
			return err
		}
		if tlog.CheckRecord(proof, log.N, log.Hash, int64(index), tlog.RecordHash(leaf[:])) == nil {
			return nil
		}
		if log.Epoch == epoch {
			verdict = ErrOtherLog
		}
	}
	return fmt.Errorf("%w: leaf %d of epoch %d", verdict, index, epoch)
}
