package repair

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/claviger/claviger/cmd/claviger/internal/journal"
	"github.com/claviger/claviger/internal/remedy"
)

const adviceWithoutJournals = "If no journal is left, the approvers compare the policy with their own records, " +
	"and use 'claviger policy reopen' and 'claviger policy registers --confirm'"

// journalFile is a journal that the command has read.
type journalFile struct {
	path    string
	key     string // the --key that it belongs to; empty for other people's journals
	entries []journal.Entry
}

// readJournals finds and reads the journals. It runs before the command connects, so that reading a large file does not count
// against the timeout and look like a slow cluster.
func (c *command) readJournals() error {
	c.findJournals()
	if len(c.journalFiles) == 0 {
		return errors.New("found no journal: signing commands write it to KEY.journal, next to the key.\n" +
			"Check --key, or specify another signer's journal with --journal. " + adviceWithoutJournals)
	}
	for _, file := range c.journalFiles {
		entries, damage, err := journal.Read(c.s, file.path)
		if err != nil {
			return err
		}
		if err := c.checkDamage(damage); err != nil {
			return err
		}
		file.entries = entries
	}
	return nil
}

func (c *command) findJournals() {
	for _, key := range c.keys {
		paths := journal.Paths(key)
		if len(paths) == 0 || isMissing(paths[0]) {
			c.s.Notice(fmt.Sprintf("warning: the key %s has no journal, so statements that it has signed may stay lost. "+
				"If you have used it on another machine, copy its journal from there", remedy.Path(key)))
			continue
		}
		c.journalFiles = append(c.journalFiles, &journalFile{path: paths[0], key: key})
	}
	others := slices.Concat(c.journals, c.with)
	if len(c.keys) == 0 && len(others) == 0 {
		others = journalsIn(".", filepath.Join(c.s.Getenv("HOME"), ".ssh"))
	}
	for _, path := range others {
		c.journalFiles = append(c.journalFiles, &journalFile{path: path})
	}
}

func isMissing(path string) bool {
	_, err := os.Stat(path)
	return errors.Is(err, fs.ErrNotExist)
}

// journalsIn returns the journals in the given folders, without duplicates. The journal of a key that is a symbolic link is
// next to the link's target.
func journalsIn(folders ...string) (paths []string) {
	var found []fs.FileInfo
	for _, folder := range folders {
		// Ignore the error: ~/.ssh may not exist, and the output lists the journals that were found.
		entries, _ := os.ReadDir(folder)
		for _, entry := range entries {
			for _, path := range journalsOfEntry(folder, entry) {
				info, err := os.Stat(path)
				if err == nil && slices.ContainsFunc(found, func(other fs.FileInfo) bool { return os.SameFile(info, other) }) {
					continue
				}
				found = append(found, info)
				paths = append(paths, path)
			}
		}
	}
	return paths
}

func journalsOfEntry(folder string, entry fs.DirEntry) []string {
	path := filepath.Join(folder, entry.Name())
	if filepath.Ext(path) == journal.Suffix {
		return []string{path}
	}
	if entry.Type()&fs.ModeSymlink != 0 {
		return slices.DeleteFunc(journal.Paths(path), isMissing)
	}
	return nil
}

// selectEntries drops the entries of other clusters, and collects the rest in c.entries.
func (c *command) selectEntries() error {
	for _, file := range c.journalFiles {
		file.entries = slices.DeleteFunc(file.entries, func(e journal.Entry) bool { return e.Cluster != c.clusterState.ClusterID })
		named := slices.Contains(c.journals, file.path) || slices.Contains(c.with, file.path)
		if len(file.entries) > 0 {
			c.report.Journals = append(c.report.Journals, file.path)
		} else if named || len(c.journalFiles) == 1 {
			return fmt.Errorf("%s has no entry of cluster %.16s: it is empty, or from another cluster.\nCheck --cluster, or specify another journal",
				file.path, c.clusterState.ClusterID)
		}
		c.addEntries(file)
	}
	for _, e := range c.entries {
		if e.Epoch > c.clusterState.Epoch {
			return fmt.Errorf("%s has seen epoch %d, and this node is in epoch %d.\nConnect to the recovered cluster", e.Origin, e.Epoch, c.clusterState.Epoch)
		}
	}
	if len(c.entries) == 0 {
		return fmt.Errorf("no journal has an entry of cluster %.16s.\nCheck --cluster, or specify a journal with --journal", c.clusterState.ClusterID)
	}
	return nil
}

// addEntries appends a file's entries to c.entries. Some entries record a decision to skip a lost statement. With --key, those
// count only in the signer's own journal, so that nobody else can hide a lost revocation.
func (c *command) addEntries(file *journalFile) {
	// A refusal is not signed, so it must not cancel a statement that another journal records as not refused.
	notRefused := map[string]bool{}
	for _, e := range c.entries {
		if text := signedText(e); text != "" {
			notRefused[text] = !e.Refused
		}
	}

	maySkip := file.key != "" || len(c.keys) == 0
	for _, e := range file.entries {
		if notRefused[signedText(e)] {
			e.Refused = false
		}
		isAnswer := isSkipEntry(e) || !e.Applied.IsZero() || !e.GivenUp.IsZero()
		if isAnswer && !maySkip {
			continue
		}
		c.entries = append(c.entries, e)
	}
}

func isSkipEntry(e journal.Entry) bool { return !e.Skip.IsZero() }

// signedText returns the policy statement or the secret statement of an entry. An entry has at most one of them.
func signedText(e journal.Entry) string { return e.Statement + e.Secret }

// checkDamage returns an error if any journal entry is unusable. With --ignore-damaged, it only prints a warning.
func (c *command) checkDamage(damage []error) error {
	if len(damage) == 0 {
		return nil
	}
	err := fmt.Errorf("%w (unusable entries: %d)", damage[0], len(damage))
	if !c.ignoreDamaged {
		return fmt.Errorf("%w.\nA lost statement may be missing, so nothing was signed.\nRestore the file, or add another signer's --journal and --ignore-damaged",
			err)
	}
	c.s.Notice("warning: " + err.Error())
	return nil
}
