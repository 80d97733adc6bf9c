package journal

import (
	"bytes"
	"errors"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/cli/clitest"
	"github.com/claviger/claviger/kds/api"
)

func TestJournalSurvivesEditorsAndTornWrites(t *testing.T) {
	t.Chdir(t.TempDir())
	entry := Entry{Cluster: api.ID{1}, Statement: "a <text>\n"}
	text := string(Encode(entry, entry))
	for name, c := range map[string]struct {
		saved           string
		entries, damage int // intact and damaged lines after one more entry is appended
		warns           bool
	}{
		"BOM and CRLF":     {"\ufeff" + strings.ReplaceAll(text, "\n", "\r\n"), 3, 0, false},
		"no last line end": {strings.TrimSpace(text), 3, 0, false},
		"torn":             {text[:len(text)-9], 2, 1, false},
		"zeros at the end": {text + "\x00\x00", 3, 1, false},
		"UTF-16":           {"\xff\xfe" + strings.Join(strings.Split(text, ""), "\x00") + "\x00", 2, 0, true},
	} {
		var stderr bytes.Buffer
		s := &cli.Streams{Err: &stderr}
		clitest.Write(t, "key.journal", c.saved)
		Append(s, []string{"key.journal"}, entry)
		entries, damage, err := Read(s, "key.journal")
		if err != nil || len(entries) != c.entries {
			t.Errorf("%s: read %d entries with the error %v, want %d", name, len(entries), err, c.entries)
			continue
		}
		if len(damage) != c.damage {
			t.Errorf("%s: damaged lines = %v, want %d", name, damage, c.damage)
		}
		if warned := stderr.Len() > 0; warned != c.warns {
			t.Errorf("%s: stderr = %q, want a warning: %t", name, &stderr, c.warns)
		}
		if entries[0].Statement != entry.Statement {
			t.Errorf("%s: first statement = %q, want %q", name, entries[0].Statement, entry.Statement)
		}
	}
}

func TestAllPathsToAKeyShareOneJournal(t *testing.T) {
	t.Chdir(t.TempDir())
	if err := errors.Join(os.WriteFile("key", nil, 0o600), os.WriteFile("key.pub", nil, 0o600), os.Symlink("key", "link")); err != nil {
		t.Fatal(err)
	}
	if got := Paths("key", "key.pub", "link", "-", os.DevNull); !slices.Equal(got, slices.Repeat([]string{"key.journal"}, 3)) {
		t.Errorf("Paths = %q, want key.journal three times", got)
	}
}

func TestFileOfOtherLinesIsRefusedEarly(t *testing.T) {
	t.Chdir(t.TempDir())
	clitest.Write(t, "x.journal", strings.Repeat("x\n", 1<<20))
	if _, damage, err := Read(&cli.Streams{}, "x.journal"); err == nil || len(damage) > 0 {
		t.Errorf("Read reports %d damaged lines and the error %v, want only an error", len(damage), err)
	}
}
