package compose

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"
)

// The dates of a guest's files lie between the one in deploy/image/mkosi.conf, and a limit that the boot partition can still store.
var (
	earliestDate = time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	latestDate   = time.Date(2100, 1, 1, 0, 0, 0, 0, time.UTC)
)

// maxClockSkew is how long deploy/image/build waits for a date. mkosi only lowers the dates of files, so one in the future would
// leave them with the time of the build.
const maxClockSkew = time.Minute

// lockedCopies says when the copies last changed. Web servers derive ETag and Last-Modified from a file's date, so it must change
// with the contents. It cannot come from the file system, where each checkout has another.
type lockedCopies struct {
	Digest  string    `yaml:"digest"`
	Changed time.Time `yaml:"changed"`
}

// Date returns the date for the files of the guest image, after Pull. It is zero if the project has no copies.
func (p *Project) Date() time.Time { return p.date }

// lockCopies returns the record for the current copies. It replaces a date from a clock that was ahead.
func (p *Project) lockCopies() (lockedCopies, error) {
	if len(p.copies.trees) == 0 {
		return lockedCopies{}, nil
	}
	sum, err := p.copies.hashContents()
	if err != nil {
		return lockedCopies{}, err
	}
	recorded := p.lock.Copies
	now := time.Now().UTC().Truncate(time.Second)
	next := lockedCopies{Digest: formatDigest(sum), Changed: laterOf(now, earliestDate)}
	if recorded.Changed.After(now.Add(maxClockSkew)) {
		return next, nil
	}
	if recorded.Digest == next.Digest {
		return recorded, nil
	}
	next.Changed = laterOf(next.Changed, recorded.Changed.Add(time.Second))
	return next, nil
}

// dateCopies takes the date from the lock file. A build may not write that file, and earlier releases did not need it to after a
// change of a copy. So unrecorded contents get a date from their hash, which is enough for a server that sends an ETag.
// That date is not after the recorded one, because it might then lie in the future.
func (p *Project) dateCopies() error {
	if len(p.copies.trees) == 0 {
		return nil
	}
	sum, err := p.copies.hashContents()
	if err != nil {
		return err
	}
	recorded := p.lock.Copies
	if formatDigest(sum) == recorded.Digest {
		p.date = recorded.Changed
		return nil
	}
	offset := time.Second + time.Duration(binary.BigEndian.Uint16(sum))*time.Second
	p.date = recorded.Changed.Add(-offset)
	command := "claviger guest check"
	if recorded.Digest == "" {
		p.date = earliestDate.Add(offset)
		command += " --update"
	}
	p.report.warn("", "%s does not say when the copied files last changed, so browsers may keep their old versions; "+
		"run '%s', and commit the lock file", p.lock.path, command)
	return nil
}

func (c lockedCopies) equal(other lockedCopies) bool {
	return c.Digest == other.Digest && c.Changed.Equal(other.Changed)
}

func (c lockedCopies) isValid() bool {
	return c.Digest == "" || (!c.Changed.Before(earliestDate) && c.Changed.Before(latestDate))
}

func laterOf(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

func formatDigest(sum []byte) string { return fmt.Sprintf("sha256:%x", sum) }

// hashContents covers the names, links and contents of all copies. It leaves out the modes, which differ between operating systems.
func (c *copies) hashContents() ([]byte, error) {
	sum := sha256.New()
	for _, t := range c.trees {
		for _, e := range t.entries {
			content := sha256.New()
			if e.mode.IsRegular() {
				if err := copyFileTo(content, filepath.Join(c.dir, t.source, e.name)); err != nil {
					return nil, err
				}
			}
			fmt.Fprintf(sum, "%q %q %q %x\n", t.destination, filepath.ToSlash(e.name), filepath.ToSlash(e.link), content.Sum(nil))
		}
	}
	return sum.Sum(nil), nil
}

func copyFileTo(w io.Writer, name string) error {
	file, err := os.Open(name)
	if err != nil {
		return err
	}
	defer file.Close()
	_, err = io.Copy(w, file)
	return err
}
