package recovery

import (
	"crypto/ed25519"
	"encoding/hex"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/claviger/internal/journal"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/lazyregexp"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/node"
)

// ownerKeys name the keys of the operators who run a command, and who own the recovery shares. A share does not identify
// its cluster, and an attacker who stores a snapshot can change the cluster id and the node policy in it. So an enclave
// gets a share only if these operators' own journals do not contradict its cluster and its build.
type ownerKeys struct {
	operatorKeys, shareKeys []string
	ignoreJournal           bool
	otherJournals           []string // of other signers, from --journal
}

const ignoreJournalFlag = "ignore-journal-unsafe"

func (f *ownerKeys) registerIgnoreJournal(flags *pflag.FlagSet) {
	flags.BoolVar(&f.ignoreJournal, ignoreJournalFlag, false, "continue although a journal or the cluster folder contradicts the cluster, its node policy, its machines or its operators")
}

var ownerLine = lazyregexp.New(`(?m)^` + files.OwnerComment + `([0-9a-f]{64})\s*$`)

// unconfirmedWarning is shown if no journal of a share's owner confirms the cluster.
const unconfirmedWarning = "WARNING: nothing has confirmed this cluster and its node policy, because no journal of yours was found.\n" +
	"Both must come from your own records, and never from a snapshot. If you have a journal, specify the key beside it with --key"

// readJournals returns what each operator has signed.
func (f *ownerKeys) readJournals(s *cli.Streams) ([]journal.Signer, error) {
	var signers []journal.Signer
	for _, name := range f.operatorKeys {
		key, err := files.ReadOperator(s, name)
		if err != nil {
			return nil, err
		}
		signed, err := journal.ReadSigner(s, journal.Paths(name), key.Public().(ed25519.PublicKey))
		if err := checkJournalError(s, err, f.ignoreJournal); err != nil {
			return nil, err
		}
		signers = append(signers, signed)
	}
	for _, name := range f.shareKeys {
		signed, err := readShareOwner(s, name)
		// The search covers whole directories. If it has found the owner's entries, an unreadable journal is probably
		// another person's.
		foundOwn := len(signed) > 0
		if err := checkJournalError(s, err, foundOwn || f.ignoreJournal); err != nil {
			return nil, err
		}
		signers = append(signers, signed)
	}
	return signers, nil
}

// checkJournalError handles an error from reading a journal. If the error is tolerable, it only prints a warning.
// Otherwise it returns an error, because treating an unreadable journal as a missing one would let any cluster pass.
func checkJournalError(s *cli.Streams, readErr error, tolerable bool) error {
	if readErr == nil {
		return nil
	}
	if tolerable {
		s.Notice(fmt.Sprintf("warning: %v", readErr))
		return nil
	}
	return fmt.Errorf("%w.\nYour journal confirms the cluster and its node policy. Make it readable, or restore a copy of it. "+
		"If the file is another person's, move it to another folder", readErr)
}

// readShareOwner returns the journal entries that the owner of a share key has signed. It identifies the owner only from
// the owner's own files: by the comment in the share key file, and by the key NAME.key beside NAME-share.key. It does not
// use a cluster's list of recipients, because anybody can bootstrap a cluster with another person's recipient.
func readShareOwner(s *cli.Streams, shareKey string) (journal.Signer, error) {
	var keys [][]byte
	if text, err := s.ReadKeyText(shareKey, files.MaxOutputFile); err == nil {
		if match := ownerLine.FindSubmatch(text); match != nil {
			key, _ := hex.DecodeString(string(match[1]))
			keys = append(keys, key)
		}
		clear(text)
	}
	paths := journalsIn(".")
	if target, err := filepath.EvalSymlinks(shareKey); err == nil && files.IsRegularFile(target) { // a pipe has nothing beside it
		paths = append(paths, journalsIn(filepath.Dir(shareKey), filepath.Dir(target))...)
	}
	if owner, _, found := strings.Cut(filepath.Base(shareKey), "-share"); found {
		name := filepath.Join(filepath.Dir(shareKey), owner+".key")
		if key, err := files.ReadOperator(s, name); err == nil {
			keys = append(keys, key.Public().(ed25519.PublicKey))
			paths = append(paths, journal.Paths(name)...)
		}
	}
	if len(keys) == 0 {
		return nil, nil
	}
	slices.Sort(paths)
	return journal.ReadSigner(s, slices.Compact(paths), keys...)
}

// journalsIn returns the paths of the journals in the given directories.
func journalsIn(dirs ...string) []string {
	var paths []string
	for _, dir := range dirs {
		entries, _ := os.ReadDir(dir) // without a journal, the caller warns that nothing is confirmed
		for _, e := range entries {
			if path := filepath.Join(dir, e.Name()); strings.HasSuffix(path, journal.Suffix) && files.IsRegularFile(path) {
				paths = append(paths, path)
			}
		}
	}
	return paths
}

// attestedDocument is a request or a report of a recovering enclave.
type attestedDocument interface {
	Verify(node.Judge) (*api.Manifest, error)
	ClusterID() (api.ID, error)
}

// confirmByJournals checks a document against the journals of the shares' owners. The caller must already have verified
// the document with j. The result is the location of a journal entry that confirms
// the cluster, or "" if there is none.
func (f *ownerKeys) confirmByJournals(s *cli.Streams, document attestedDocument, j *enclaveJudge) (confirmedBy string, err error) {
	signers, err := f.readJournals(s)
	if err != nil {
		return "", err
	}
	for _, signed := range signers {
		origin, err := checkAgainstJournal(signed, document, j.Judge, j.namedPolicy)
		if err != nil && !f.ignoreJournal {
			return "", fmt.Errorf("%w.\nIf you have made sure that the journal is wrong or incomplete, add --%s", err, ignoreJournalFlag)
		}
		if err != nil {
			s.Notice("WARNING: " + err.Error())
			return "", nil
		}
		if confirmedBy == "" {
			confirmedBy = origin
		}
	}
	return confirmedBy, nil
}

// checkAgainstJournal returns an error if an operator's journal knows only other clusters, or shows that the operator
// has revoked the enclave's build. Otherwise it returns the location of an entry about the cluster, or "" if the journal
// knows no cluster at all.
func checkAgainstJournal(signed journal.Signer, document attestedDocument, j node.Judge, namedPolicy api.NodePolicy) (origin string, err error) {
	id, err := document.ClusterID()
	if err != nil {
		return "", err
	}
	clusters := signed.Clusters() // for each cluster, the location of an entry about it
	if len(clusters) == 0 {
		return "", nil
	}
	if clusters[id] == "" {
		return "", fmt.Errorf("the enclave belongs to cluster %.16s, but your journal knows only %s.\n"+
			"Somebody may have replaced the snapshot with one of another cluster, in order to obtain your share", id, describeClusters(clusters))
	}

	manifest, err := document.Verify(j)
	if err != nil {
		return "", err
	}
	last := signed.LastNodePolicy(id, manifest)
	if last == nil {
		return clusters[id], nil
	}
	// Verify again, without the builds that the operator has revoked.
	j.Constraints = last.Restrict(namedPolicy)
	_, err = document.Verify(j)
	if errors.Is(err, node.ErrNodePolicy) {
		return "", fmt.Errorf("the enclave runs a build that you have revoked (%s), so the node policy that you have named is outdated.\n"+
			"Boot the machine with the current image, and use the node policy of your own cluster folder", last.Origin)
	}
	if err != nil {
		return "", err
	}
	return clusters[id], nil
}

func describeClusters(clusters map[api.ID]string) string {
	var list []string
	for id, origin := range clusters {
		list = append(list, fmt.Sprintf("cluster %.16s (%s)", id, origin))
	}
	slices.Sort(list)
	return strings.Join(list, " and ")
}
