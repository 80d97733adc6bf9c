package journal

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
)

func TestStatementsFollowTheFile(t *testing.T) {
	line := func(statement string) string { return string(Encode(Entry{Statement: statement})) }
	secret := string(Encode(Entry{Secret: "write"}))
	a, b := line("a"), line("b")
	path := filepath.Join(t.TempDir(), "key.journal")
	// Each step rewrites the same file, which the previous one has read.
	for _, step := range []struct {
		name, content, want string
		damaged             bool
	}{
		{name: "a first line", content: a, want: "a"},
		{name: "half of another", content: a + secret + b[:40], want: "a", damaged: true},
		{name: "its rest", content: a + secret + b, want: "ab"},
		{name: "truncated", content: a, want: "a"},
		{name: "replaced by a longer file", content: b + line("c"), want: "bc"},
		{name: "no last line end", content: strings.TrimSpace(a + b + a), want: "aba"},
		{name: "saved on Windows", content: "\ufeff" + strings.ReplaceAll(a+secret+b, "\n", "\r\n"), want: "ab"},
		{name: "UTF-16", content: "\xff\xfe" + strings.ReplaceAll(b+secret, "", "\x00")[1:], want: "b"},
		{name: "a statement behind a torn secret", content: secret[:len(secret)-5] + a + b, want: "b", damaged: true},
		{name: "a huge line", content: strings.Repeat("x", 2*maxLine) + "\n" + a, want: "a", damaged: true},
	} {
		if err := os.WriteFile(path, []byte(step.content), 0o600); err != nil {
			t.Fatal(err)
		}
		entries, err := Statements(&cli.Streams{}, []string{path}, api.ID{})
		got := ""
		for _, e := range entries {
			got += e.Statement + e.Secret
		}
		if got != step.want {
			t.Errorf("%s: statements = %q, want %q", step.name, got, step.want)
		}
		if (err != nil) != step.damaged {
			t.Errorf("%s: error = %v, want one: %t", step.name, err, step.damaged)
		}
	}
}

func TestStatementsReadOnlyWhatWasAppended(t *testing.T) {
	allocationsAfter := func(lines int) float64 {
		paths := []string{filepath.Join(t.TempDir(), "key.journal")}
		write := Entry{Secret: "write"}
		Append(&cli.Streams{}, paths, slices.Repeat([]Entry{write}, lines)...)
		return testing.AllocsPerRun(3, func() {
			Append(&cli.Streams{}, paths, write)
			if _, err := Statements(&cli.Streams{}, paths, api.ID{}); err != nil {
				t.Errorf("read the journal: %v", err)
			}
		})
	}
	if short, long := allocationsAfter(1), allocationsAfter(2000); long > 2*short {
		t.Errorf("a long journal takes %.0f allocations for each write, and a short one %.0f", long, short)
	}
}
