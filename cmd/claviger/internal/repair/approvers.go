package repair

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/crypto/ssh"

	"github.com/claviger/claviger/cmd/claviger/internal/journal"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/remedy"
	"github.com/claviger/claviger/kds/govern"
)

// coverage tracks whose journals were read. A journal records what one key has signed. A statement needs t of n
// approvers, so the journals of any n-t+1 approvers together contain every statement. A writer signs secrets alone, so no other
// journal can replace a writer's. This guards against a forgotten journal. It is no defence against an approver who removes
// lines from a journal, or who lies in the file written by --out.
type coverage struct {
	signers   []*signer // the approvers and the writers; a key that has both roles appears once
	approvers []*signer
	writers   []*signer
	needed    int // n-t+1
}

type signer struct {
	key    govern.Key
	name   string // the key's comment, or its fingerprint if the comment does not identify it
	read   bool   // the signer's journal was read
	waived bool   // by --without-journal
}

// journalMark is the prefix of a line in the --out file that names a signer whose journal was read. The signer's fingerprint
// follows it.
const journalMark = "read the journal of "

func newCoverage(approvers *govern.Approvers, writers []string) (cover *coverage, err error) {
	cover = &coverage{needed: len(approvers.Keys) - int(approvers.Threshold) + 1}
	cover.approvers, err = cover.addSigners(approvers.Keys)
	if err != nil {
		return nil, err
	}
	cover.writers, err = cover.addSigners(writers)
	if err != nil {
		return nil, err
	}
	return cover, nil
}

// addSigners returns one signer for each distinct key of a role, and adds the new ones to cover.signers.
func (cover *coverage) addSigners(keys []string) (role []*signer, err error) {
	comments := map[string]int{}
	for _, text := range keys {
		key, err := govern.ParseKey(text)
		if err != nil {
			return nil, err
		}
		s := cover.findSigner(key.Wire)
		if s == nil {
			s = &signer{key: key, name: key.Comment}
			cover.signers = append(cover.signers, s)
			comments[key.Comment]++
		}
		if !slices.Contains(role, s) {
			role = append(role, s)
		}
	}
	for _, s := range role {
		if s.name == "" || comments[s.name] > 1 {
			s.name = s.key.Fingerprint()
		}
	}
	return role, nil
}

// findSigner returns the signer with a public key in SSH wire format, or nil.
func (cover *coverage) findSigner(wire []byte) *signer {
	for _, s := range cover.signers {
		if bytes.Equal(s.key.Wire, wire) {
			return s
		}
	}
	return nil
}

// measureCoverage sets c.coverage. A journal counts if this run has read it, or if an earlier signer's --out file says so.
func (c *command) measureCoverage(approvers *govern.Approvers, writers []string) (err error) {
	c.coverage, err = newCoverage(approvers, writers)
	if err != nil {
		return err
	}
	for _, file := range c.journalFiles {
		forwarded := c.addForwarded(file)
		if !forwarded {
			c.markOwnerAsRead(file)
		}
	}
	for _, name := range c.withoutJournals {
		if err := c.coverage.waiveJournal(name); err != nil {
			return err
		}
	}
	return nil
}

// markOwnerAsRead marks the journal of a file's owner as read. It counts only a journal with entries from before the recovery,
// because the first round of a repair creates a new journal where one is missing.
func (c *command) markOwnerAsRead(file *journalFile) {
	predatesRecovery := slices.ContainsFunc(file.entries, func(e journal.Entry) bool {
		return !e.Copied && e.Epoch > 0 && e.Epoch < c.clusterState.Epoch
	})
	if !predatesRecovery {
		if file.key != "" && c.report.Unconfirmed {
			c.s.Notice(fmt.Sprintf("warning: the journal of the key %s has nothing from before the recovery, so statements that it has signed may stay lost. "+
				"If you have used it on another machine, add that journal with --journal", remedy.Path(file.key)))
		}
		return
	}
	if owner := c.coverage.findSigner(c.ownerOf(file)); owner != nil {
		owner.read = true
	}
}

// ownerOf returns the public key that a journal belongs to, in SSH wire format, or nil. A journal does not name its key, so
// ownerOf reads the key file. Without that file, the owner is the one who signed every statement sent from that journal.
func (c *command) ownerOf(file *journalFile) (wire []byte) {
	keyFile := strings.TrimSuffix(file.path, journal.Suffix)
	for _, name := range []string{file.key, keyFile + ".pub"} {
		if wire := c.publicKeyIn(name); wire != nil {
			return wire
		}
	}
	candidates := c.coverage.signersOfAll(file.entries, c.clusterState.Epoch)
	if len(candidates) > 1 {
		// These approvers have always signed together in one command, so only the file name can tell them apart.
		candidates = slices.DeleteFunc(candidates, func(s *signer) bool { return s.name != filepath.Base(keyFile) })
	}
	if len(candidates) != 1 {
		return nil
	}
	return candidates[0].key.Wire
}

// maxKeyFile is the maximum size of an SSH key file, in bytes.
const maxKeyFile = 32 << 10

// publicKeyIn returns the public key in a file with a public or private SSH key, or nil. It needs no passphrase.
func (c *command) publicKeyIn(name string) (wire []byte) {
	if info, err := os.Stat(name); err != nil || !info.Mode().IsRegular() {
		return nil
	}
	raw, err := c.s.ReadText(name, maxKeyFile)
	if err != nil {
		return nil
	}
	defer clear(raw)
	if public, _, _, _, err := ssh.ParseAuthorizedKey(raw); err == nil {
		return public.Marshal()
	}
	private, err := ssh.ParsePrivateKey(raw)
	if err == nil {
		return private.PublicKey().Marshal()
	}
	if locked, ok := errors.AsType[*ssh.PassphraseMissingError](err); ok && locked.PublicKey != nil {
		return locked.PublicKey.Marshal()
	}
	return nil
}

// signersOfAll looks at the statements that a journal recorded before sending them, in epochs before the given one. It returns
// the approvers and writers who have signed all of them, or nil if there is no such statement.
func (cover *coverage) signersOfAll(entries []journal.Entry, epoch uint64) []*signer {
	candidates := slices.Clone(cover.signers)
	sawOne := false
	for _, e := range entries {
		if e.Done || e.Copied || e.Epoch >= epoch || len(e.Signatures) == 0 {
			continue
		}
		signers, err := e.Signers()
		if err != nil {
			return nil
		}
		sawOne = true
		candidates = slices.DeleteFunc(candidates, func(s *signer) bool {
			return !slices.ContainsFunc(signers, func(key govern.Key) bool { return bytes.Equal(key.Wire, s.key.Wire) })
		})
	}
	if !sawOne {
		return nil
	}
	return candidates
}

// addForwarded marks as read the journals that the author of an --out file has read for this policy, in the current epoch. It
// returns true if file is such a file from another approver, and false if it is an ordinary journal.
func (c *command) addForwarded(file *journalFile) (forwarded bool) {
	if !slices.ContainsFunc(file.entries, isCoverageEntry) {
		return false
	}
	hasThisPolicy := false
	for _, e := range file.entries {
		// The file has only the statements of its own policies, so it says nothing about what the journals record for others.
		if !isCoverageEntry(e) || e.Policy != c.report.Policy {
			continue
		}
		hasThisPolicy = true
		for _, s := range c.coverage.signers {
			if e.Epoch == c.clusterState.Epoch && slices.Contains(e.Says, journalMark+s.key.Fingerprint()) {
				s.read = true
			}
		}
	}
	if !hasThisPolicy && !c.all { // with --all, its author may simply approve other policies
		c.s.Notice(fmt.Sprintf("warning: %s was written for another policy, so it counts as nobody's journal. Ask its author for the file of %s",
			remedy.Path(file.path), c.report.Name))
	}
	return file.key == "" // a journal next to a --key belongs to that key
}

// isCoverageEntry recognises the entry that --out adds for each policy. No other has a policy but no statement.
func isCoverageEntry(e journal.Entry) bool { return !e.Policy.IsZero() && signedText(e) == "" }

// journalMarks returns the lines for the --out file that list the journals read. Waivers are not passed on, because each approver
// must decide on --without-journal independently.
func (cover *coverage) journalMarks() (lines []string) {
	for _, s := range cover.signers {
		if s.read {
			lines = append(lines, journalMark+s.key.Fingerprint())
		}
	}
	return lines
}

func (cover *coverage) waiveJournal(name string) error {
	var names []string
	for _, a := range cover.approvers {
		if name == a.name || name == a.key.Fingerprint() {
			a.waived = true
			return nil
		}
		names = append(names, a.name)
	}
	return cli.Usagef("--without-journal %q: the policy has no such approver; use one of %s", name, strings.Join(names, ", "))
}

// unreadApprovers returns the names of the approvers whose journals were not read.
func (cover *coverage) unreadApprovers() []string { return unreadNames(cover.approvers) }

func unreadNames(signers []*signer) []string {
	names := []string{}
	for _, s := range signers {
		if !s.read {
			names = append(names, s.name)
		}
	}
	return names
}

// seesEverything reports whether enough journals were read that every statement must be in one of them.
func (cover *coverage) seesEverything() bool {
	return len(cover.approvers)-len(cover.unreadApprovers()) >= cover.needed
}

// journalsStillNeeded returns how many more journals must be read or waived before the policy can be confirmed.
func (cover *coverage) journalsStillNeeded() int {
	lacking := cover.needed
	for _, a := range cover.approvers {
		if a.read || a.waived {
			lacking--
		}
	}
	return max(0, lacking)
}

// checkConfirmation refuses a confirmation for which too few journals were read. The command that it suggests is for this policy
// alone, because a waiver is a decision about one policy.
func (c *command) checkConfirmation() error {
	cover := c.coverage
	if cover.journalsStillNeeded() == 0 {
		return nil
	}
	waivers := repeatFlag("--without-journal", append(slices.Clone(c.withoutJournals), "NAME"))
	return fmt.Errorf("nothing was signed: the confirmation needs the journals of %d of the %d approvers, or a lost revocation could go unnoticed.\n"+
		"These approvers' journals were not read: %s.\n"+
		"Add %d more with --journal FILE. An approver who is away can send theirs, by a channel in which nobody can alter it.\n"+
		"You can safely do without the journal of an approver who has never signed for this policy. Do without a lost journal only if you "+
		"cannot obtain any of the others: a revocation may then stay lost, so first compare 'claviger policy history' with your own records.\n"+
		"Name the approver in this command:\n  %s",
		cover.needed, len(cover.approvers), strings.Join(cover.unreadApprovers(), ", "), cover.journalsStillNeeded(), c.confirmAloneCommand(waivers...))
}
