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

	"github.com/claviger/claviger/cmd/claviger/internal/gate"
	"github.com/claviger/claviger/cmd/claviger/internal/journal"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/remedy"
	"github.com/claviger/claviger/kds/govern"
)

// journalMark is the prefix of a line in the --out file that names a signer whose journal was read. The signer's fingerprint
// follows it.
const journalMark = "read the journal of "

// attributeJournals tells the gate whose journals this run has read, and which of them the user does without.
func (c *command) attributeJournals(facts *gate.Facts) error {
	cover := facts.Coverage()
	witnesses := slices.Clone(cover.Approvers)
	for _, w := range cover.Writers {
		if !slices.Contains(witnesses, w) {
			witnesses = append(witnesses, w)
		}
	}
	facts.Journals = gate.Journals{Entries: map[string][]journal.Entry{}, Vouched: map[string]bool{}}
	for _, file := range c.journalFiles {
		if forwarded := c.addForwarded(file, facts.Journals.Vouched); forwarded {
			continue
		}
		if owner, err := govern.ParseWire(c.ownerOf(file, witnesses)); err == nil {
			facts.Journals.Entries[owner.Fingerprint()] = append(facts.Journals.Entries[owner.Fingerprint()], file.entries...)
		}
	}
	for _, name := range c.withoutJournals {
		at := slices.IndexFunc(cover.Approvers, func(w *gate.Witness) bool { return name == w.Name || name == w.Key.Fingerprint() })
		if at < 0 { // nobody's journal counts in cover, so all names are unread
			return cli.Usagef("--without-journal %q: the policy had no such approver; use one of %s",
				name, strings.Join(gate.Unread(cover.Approvers), ", "))
		}
		c.options.Skip[cover.Approvers[at].Waiver] = true
	}
	return nil
}

// warnOfUncountedJournals explains why a journal that was read does not count.
func (c *command) warnOfUncountedJournals(read gate.Journals) {
	for _, w := range slices.Concat(c.coverage.Approvers, c.coverage.Writers) {
		if c.report.Unconfirmed && !w.Read && len(read.Entries[w.Key.Fingerprint()]) > 0 {
			c.report.Warnings.Addf(gate.WarnJournalIncomplete, "the journal of %s does not count: it has nothing from before the loss, or lacks "+
				"statements that this key had signed by then. If the key was used on another machine, add that journal with --journal", w.Name)
		}
	}
}

// ownerOf returns the public key that a journal belongs to, in SSH wire format, or nil. A journal does not name its key, so
// ownerOf reads the key file. Without that file, the owner is the one who signed every statement sent from that journal.
func (c *command) ownerOf(file *journalFile, candidates []*gate.Witness) (wire []byte) {
	keyFile := strings.TrimSuffix(file.path, journal.Suffix)
	for _, name := range []string{file.key, keyFile + ".pub"} {
		if wire := c.publicKeyIn(name); wire != nil {
			return wire
		}
	}
	candidates = signersOfAll(candidates, file.entries, c.clusterState.Epoch)
	if len(candidates) > 1 {
		// These approvers have always signed together in one command, so only the file name can tell them apart.
		candidates = slices.DeleteFunc(candidates, func(w *gate.Witness) bool { return w.Name != filepath.Base(keyFile) })
	}
	if len(candidates) != 1 {
		return nil
	}
	return candidates[0].Key.Wire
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
// the candidates who have signed all of them, or nil if there is no such statement.
func signersOfAll(candidates []*gate.Witness, entries []journal.Entry, epoch uint64) []*gate.Witness {
	candidates = slices.Clone(candidates)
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
		candidates = slices.DeleteFunc(candidates, func(w *gate.Witness) bool {
			return !slices.ContainsFunc(signers, func(key govern.Key) bool { return bytes.Equal(key.Wire, w.Key.Wire) })
		})
	}
	if !sawOne {
		return nil
	}
	return candidates
}

// addForwarded notes the journals that the author of an --out file has counted for this policy, in the current epoch. It
// returns true if file is such a file from another approver, and false if it is an ordinary journal.
func (c *command) addForwarded(file *journalFile, vouched map[string]bool) (forwarded bool) {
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
		for _, line := range e.Says {
			if fingerprint, isMark := strings.CutPrefix(line, journalMark); isMark && e.Epoch == c.clusterState.Epoch {
				vouched[fingerprint] = true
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
func (c *command) journalMarks() (lines []string) {
	for _, w := range slices.Concat(c.coverage.Approvers, c.coverage.Writers) {
		if line := journalMark + w.Key.Fingerprint(); w.Read && !slices.Contains(lines, line) {
			lines = append(lines, line)
		}
	}
	return lines
}

// adviceOnJournals says how to get past too few journals. The command that it suggests is for this policy alone, because a waiver
// is a decision about one policy.
func (c *command) adviceOnJournals() string {
	flags := repeatFlag("--without-journal", append(slices.Clone(c.withoutJournals), "NAME"))
	if !c.report.Closed {
		flags = append([]string{"--confirm"}, flags...)
	}
	return fmt.Sprintf("Add %d more with --journal FILE. An approver who is away can send theirs, by a channel in which nobody can alter it.\n"+
		"You can safely do without the journal of an approver who has never signed for this policy. Do without a lost journal only if you "+
		"cannot obtain any of the others: a revocation may then stay lost, so first compare 'claviger policy history' with your own records.\n"+
		"Name the approver in this command:\n  %s", c.coverage.Lacking, c.aloneCommand(flags...))
}
