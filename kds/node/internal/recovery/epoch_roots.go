package recovery

import (
	"fmt"
	"slices"

	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/kds"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/node/internal/wrapped"
	"github.com/claviger/claviger/raftstore"
)

// Former operators can have old roots (root secrets) and the identity key. With those they can write any history (log of a
// server), and name themselves in it as operators. The rules in this file ensure that such a history gets no newer roots.
// They trust only the facts that are stored inside the secrets, beside the newest root.

// newestRootEpoch returns the last epoch that has a root of its own in s, or 0.
func newestRootEpoch(s *kds.Secrets) uint64 { return slices.Max(s.RootEpochs()) }

// hasEpochRoot reports whether any epoch has a root of its own in s. Otherwise the first root encrypts all archives.
func hasEpochRoot(s *kds.Secrets) bool { return newestRootEpoch(s) != 0 }

// newestRoot returns the id of the newest root in s. Generations count from 1.
func newestRoot(s *kds.Secrets) api.ID { return s.GenerationIDs()[s.Generation()-1] }

// MarkKey returns the raftstore.Config.MarkKey of a server, or the zero key if the first root encrypts its archive. The key is
// derived from the first root, so that a recovery with older roots still notices the later epoch.
func MarkKey(s *kds.Secrets, server raftstore.ServerID) (secret.Key, error) {
	if !hasEpochRoot(s) {
		return secret.Key{}, nil
	}
	const firstGeneration = 1
	return s.ArchiveKeyOf(firstGeneration, server)
}

// checkArchiveRoot refuses an archive that is encrypted under an outdated root. A root is outdated from the epoch in which a newer root
// replaced it.
func (rs rootSets) checkArchiveRoot(root api.ID, archiveEpoch uint64) error {
	for _, s := range rs {
		index := slices.Index(s.GenerationIDs(), [32]byte(root))
		if index < 0 {
			continue
		}
		// Look at the epochs of all newer roots. Epoch 0 means that a root encrypts no archive, and so has replaced none.
		for _, replacedIn := range s.RootEpochs()[index+1:] {
			if replacedIn != 0 && replacedIn <= archiveEpoch {
				return fmt.Errorf("it is encrypted under root %d, which was replaced in epoch %d: former operators may have forged it. "+
					"If an earlier release has really opened epoch %d, start again without %s", index+1, replacedIn, archiveEpoch, wrapped.FileOf(s))
			}
		}
	}
	return nil
}

// checkMayGetNewestRoot refuses a history that must not get the newest root of s. See "Archive keys" in DESIGN.md.
func checkMayGetNewestRoot(s *kds.Secrets, h *History) error {
	if !hasEpochRoot(s) {
		return nil // such secrets name no epoch and no operators to compare with
	}
	rootEpoch := newestRootEpoch(s)

	// An earlier history cannot know the root, so it must have the operators who opened the root's epoch.
	if h.Epoch < rootEpoch {
		operators := h.Outcome.Machine.View().Operators
		if s.OpenedBy(&operators) {
			return nil
		}
		return fmt.Errorf("%w: epoch %d was opened by different operators than this history has, so the history does not get the roots of %s",
			ErrRefused, rootEpoch, wrapped.FileOf(s))
	}

	// A history of the root's epoch must prove that its server had the root.
	if h.Epoch == rootEpoch {
		if h.cameFromSurvivor() {
			return nil // the proof follows when the survivor stops; see checkHandover and previewArchives
		}
		if h.encryptedUnder == newestRoot(s) {
			return nil
		}
	}

	// The proof has failed, or the history is from a later epoch, which would have a newer root if it were genuine.
	return fmt.Errorf("%w: this history of epoch %d is not encrypted under the root of %s, which belongs to epoch %d",
		ErrRefused, h.Epoch, wrapped.FileOf(s), rootEpoch)
}

// cameFromSurvivor reports whether a survivor (an old server that still runs) has sent or decrypted this usable history.
func (h *History) cameFromSurvivor() bool { return h.encryptedUnder.IsZero() }

// checkHandover refuses a survivor as the source until it has handed over the root of its epoch. Its evidence is not enough,
// because former operators can sign a node policy for their own code.
func (r *recovery) checkHandover(s *kds.Secrets, h *History) error {
	if s == nil {
		return nil // there is no root to protect
	}
	if h.Kind == KindArchive {
		return nil // decrypting the archive has proved its root
	}
	if h.Epoch != newestRootEpoch(s) {
		return nil // only a server of the root's epoch must prove it; checkMayGetNewestRoot decides about the others
	}
	if r.handedOver[h.Server] == newestRoot(s) {
		return nil
	}
	return fmt.Errorf("%w: server %.16s has not handed over the root of epoch %d", ErrRefused, h.Server, h.Epoch)
}

// hiddenEpoch detects that the host has hidden an epoch. It returns a placeholder history if the newest epoch in the roots
// has no history among those that were shown. Otherwise it returns nil. Operators must accept the loss of that epoch.
func (rs rootSets) hiddenEpoch(shown []*History) (hidden *History) {
	for _, s := range rs {
		rootEpoch := newestRootEpoch(s)
		isNewestSoFar := hidden == nil || rootEpoch > hidden.Epoch
		if hasEpochRoot(s) && isNewestSoFar {
			hidden = &History{
				Path:    wrapped.FileOf(s),
				Kind:    KindArchive,
				Epoch:   rootEpoch,
				Problem: "these roots were made for that epoch, and no archive of it was provided",
			}
		}
	}
	if hidden == nil || slices.ContainsFunc(shown, func(h *History) bool { return h.Epoch == hidden.Epoch }) {
		return nil
	}
	return hidden
}
