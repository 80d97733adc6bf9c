package snpguest

import (
	"io/fs"
	"path"
	"strconv"
	"strings"
	"syscall"
	"testing"
)

// belowSVSM is a kernel at VMPL 2. A new entry asks for level 0, and the secure processor makes no report for a level above the asker's.
type belowSVSM struct {
	*fake
	level int
}

const levelBelowSVSM = 2

func (k *belowSVSM) Mkdir(dir string) error {
	k.level, k.written = 0, 0
	return k.fake.Mkdir(dir)
}

func (k *belowSVSM) Write(name string, data []byte) error {
	if path.Base(name) != "privlevel" {
		return k.fake.Write(name, data)
	}
	level, err := strconv.Atoi(strings.TrimSpace(string(data)))
	if err != nil || level < levelBelowSVSM || level > 3 {
		return &fs.PathError{Op: "write", Path: name, Err: syscall.EINVAL}
	}
	k.level = level
	k.written++ // this write counts, too
	return nil
}

func (k *belowSVSM) Read(name string, limit int) ([]byte, error) {
	switch base := path.Base(name); {
	case base == "privlevel_floor":
		return []byte(strconv.Itoa(levelBelowSVSM) + "\n"), nil
	case (base == "outblob" || base == "auxblob") && k.level < levelBelowSVSM:
		return nil, &fs.PathError{Op: "read", Path: name, Err: syscall.EINVAL}
	}
	return k.fake.Read(name, limit)
}

func TestGuestBelowAnSVSM(t *testing.T) {
	t.Parallel()
	f := newFake(t)
	tee, err := Open(Config{Kernel: &belowSVSM{fake: f}})
	if err != nil {
		t.Fatal(err)
	}
	raw, err := tee.Quote(t.Context(), [64]byte{1})
	if err != nil {
		t.Fatal(err)
	}
	f.verify(t, raw)
}
