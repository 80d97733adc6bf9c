package history

import (
	"crypto/sha256"
	"fmt"
	"sync"

	"github.com/claviger/claviger/cmd/claviger/internal/journal"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// verifiedEntry is the statement of a journal entry, with the key of each signature. It must not be modified.
type verifiedEntry struct {
	*govern.Statement
	id      api.ID
	signers []govern.Key
}

const maxVerified = 8192

// verified caches the results of verifyEntry, because a server joins the same history again before each signature.
var verified = struct {
	sync.Mutex
	byContent map[api.ID]verifiedEntry
}{byContent: map[api.ID]verifiedEntry{}}

func verifyEntry(e journal.Entry) (verifiedEntry, error) {
	id := govern.Hash([]byte(e.Statement))
	content := id
	for _, signature := range e.Signatures {
		content = sha256.Sum256(append(content[:], signature...))
	}
	verified.Lock()
	defer verified.Unlock()
	if v, ok := verified.byContent[content]; ok && v.id == id && len(v.signers) == len(e.Signatures) {
		return v, nil
	}

	e.Secret = "" // the signatures must be those of the statement alone
	signers, err := e.Signers()
	if err != nil {
		return verifiedEntry{}, err
	}
	st, err := govern.Parse([]byte(e.Statement))
	if err != nil || len(signers) == 0 {
		return verifiedEntry{}, errNoStatement(e)
	}
	if len(verified.byContent) >= maxVerified {
		clear(verified.byContent)
	}
	verified.byContent[content] = verifiedEntry{Statement: st, id: id, signers: signers}
	return verified.byContent[content], nil
}

func errNoStatement(e journal.Entry) error {
	return fmt.Errorf("%s has no signed statement of this policy that this release can read", e.Origin)
}
