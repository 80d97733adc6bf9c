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

// coverage says whose journals were read. A statement needs t of n approvers, so the journals of any n-t+1 have every statement.
// This guards against a forgotten journal. It is no defence against an approver who removes lines, or lies in the file of --out.
type coverage struct {
	approvers []approver
	needed    int
}

type approver struct {
	key    govern.Key
	name   string // the key's comment, or its fingerprint if the comment does not identify it
	read   bool
	waived bool // by --without-journal
}

// readMark begins a line in the file of --out that names an approver whose journal was read. The fingerprint follows.
const readMark = "read the journal of "

func newCoverage(of *govern.Approvers) (*coverage, error) {
	cover := &coverage{needed: len(of.Keys) - int(of.Threshold) + 1}
	comments := map[string]int{}
	for _, text := range of.Keys {
		key, err := govern.ParseKey(text)
		if err != nil {
			return nil, err
		}
		comments[key.Comment]++
		cover.approvers = append(cover.approvers, approver{key: key, name: key.Comment})
	}
	for i, a := range cover.approvers {
		if a.name == "" || comments[a.name] > 1 {
			cover.approvers[i].name = a.key.Fingerprint()
		}
	}
	return cover, nil
}

// measureCoverage finds the approvers whose journals this run has read, directly or through the file of an earlier signer.
func (c *command) measureCoverage(of *govern.Approvers) (err error) {
	if c.coverage, err = newCoverage(of); err != nil {
		return err
	}
	for _, file := range c.files {
		if !c.coverage.addForwarded(file, c.now.Epoch) {
			c.addToCoverage(file)
		}
	}
	for _, name := range c.withoutJournals {
		if err := c.coverage.waive(name); err != nil {
			return err
		}
	}
	return nil
}

// addToCoverage counts only a journal that is older than the recovery, because the first round of a repair creates a missing one.
func (c *command) addToCoverage(file *journalFile) {
	predatesRecovery := slices.ContainsFunc(file.entries, func(e journal.Entry) bool { return e.Epoch > 0 && e.Epoch < c.now.Epoch })
	if !predatesRecovery {
		if file.key != "" && c.report.Unconfirmed {
			c.s.Notice(fmt.Sprintf("warning: the journal of the key %s has nothing from before the recovery, so statements that it has signed may stay lost. "+
				"If you have used it on another machine, add that journal with --journal", remedy.Path(file.key)))
		}
		return
	}
	owner := c.ownerOf(file)
	for i, a := range c.coverage.approvers {
		if bytes.Equal(a.key.Wire, owner) {
			c.coverage.approvers[i].read = true
		}
	}
}

// ownerOf returns the public key that a journal belongs to, or nil. A journal does not name it, so the key's file decides. Without
// that file, the owner is the approver who has signed everything that the journal saw leave.
func (c *command) ownerOf(file *journalFile) (wire []byte) {
	keyFile := strings.TrimSuffix(file.path, journal.Suffix)
	for _, name := range []string{file.key, keyFile + ".pub"} {
		if wire := c.publicKeyIn(name); wire != nil {
			return wire
		}
	}
	candidates := c.coverage.signersOfAll(file.entries, c.now.Epoch)
	if len(candidates) > 1 { // they have always signed in one command
		candidates = slices.DeleteFunc(candidates, func(a approver) bool { return a.name != filepath.Base(keyFile) })
	}
	if len(candidates) != 1 {
		return nil
	}
	return candidates[0].key.Wire
}

// maxKeyFile bounds a file with an SSH key, in bytes.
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
	signer, err := ssh.ParsePrivateKey(raw)
	if err == nil {
		return signer.PublicKey().Marshal()
	}
	if locked, ok := errors.AsType[*ssh.PassphraseMissingError](err); ok && locked.PublicKey != nil {
		return locked.PublicKey.Marshal()
	}
	return nil
}

// signersOfAll returns the approvers who have signed every statement that was recorded before it was sent, in earlier epochs.
func (cover *coverage) signersOfAll(entries []journal.Entry, epoch uint64) []approver {
	candidates := slices.Clone(cover.approvers)
	sawOne := false
	for _, e := range entries {
		if e.Done || e.Epoch >= epoch || len(e.Signatures) == 0 {
			continue
		}
		signers, err := e.Signers()
		if err != nil {
			return nil
		}
		sawOne = true
		candidates = slices.DeleteFunc(candidates, func(a approver) bool {
			return !slices.ContainsFunc(signers, func(key govern.Key) bool { return bytes.Equal(key.Wire, a.key.Wire) })
		})
	}
	if !sawOne {
		return nil
	}
	return candidates
}

// addForwarded reports whether a file was written by --out, and adds the journals that its writer has read since this recovery.
func (cover *coverage) addForwarded(file *journalFile, epoch uint64) (forwarded bool) {
	for _, e := range file.entries {
		if e.Policy.IsZero() || e.Statement+e.Secret != "" {
			continue
		}
		forwarded = true
		for i, a := range cover.approvers {
			if e.Epoch == epoch && slices.Contains(e.Says, readMark+a.key.Fingerprint()) {
				cover.approvers[i].read = true
			}
		}
	}
	return forwarded && file.key == ""
}

// marks returns the lines for the file of --out. Each approver must decide on --without-journal anew, so it is not passed on.
func (cover *coverage) marks() (lines []string) {
	for _, a := range cover.approvers {
		if a.read {
			lines = append(lines, readMark+a.key.Fingerprint())
		}
	}
	return lines
}

func (cover *coverage) waive(name string) error {
	var names []string
	for i, a := range cover.approvers {
		if name == a.name || name == a.key.Fingerprint() {
			cover.approvers[i].waived = true
			return nil
		}
		names = append(names, a.name)
	}
	return cli.Usagef("--without-journal %q: the policy has no such approver; use one of %s", name, strings.Join(names, ", "))
}

// unread returns the approvers whose journals were not read.
func (cover *coverage) unread() []string {
	names := []string{}
	for _, a := range cover.approvers {
		if !a.read {
			names = append(names, a.name)
		}
	}
	return names
}

// seesEverything reports whether every statement must be in a journal that was read.
func (cover *coverage) seesEverything() bool {
	return len(cover.approvers)-len(cover.unread()) >= cover.needed
}

// lacking returns how many more journals a confirmation needs.
func (cover *coverage) lacking() int {
	lacking := cover.needed
	for _, a := range cover.approvers {
		if a.read || a.waived {
			lacking--
		}
	}
	return max(0, lacking)
}

func (cover *coverage) checkConfirmation() error {
	if cover.lacking() == 0 {
		return nil
	}
	return fmt.Errorf("nothing was signed: the confirmation needs the journals of %d of the %d approvers, or a lost revocation could go unnoticed.\n"+
		"These approvers' journals were not read: %s.\n"+
		"Add %d more with --journal FILE. If an approver's journal is gone, or the approver has never signed, "+
		"compare 'claviger policy history' with your own records, and then add --without-journal NAME",
		cover.needed, len(cover.approvers), strings.Join(cover.unread(), ", "), cover.lacking())
}
