package addressbook

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/kds/api"
)

// Load returns the valid saved addresses, unless the cluster or the set of configured addresses has changed. A file that was saved
// without configured addresses, as the first node's is, stays valid when some are added.
func TestBook(t *testing.T) {
	b := Book{filepath.Join(t.TempDir(), MembersFile), api.ID{1}, []string{"b:1", "a:1"}}
	if got := b.Load(); got != nil {
		t.Errorf("without a file: %v", got)
	}
	if err := b.Save([]string{"e:1", "", "d:1", "no port", "e:1"}); err != nil {
		t.Fatal(err)
	}
	want := []string{"d:1", "e:1"}
	for name, c := range map[string]struct {
		book Book
		want []string
	}{
		"the same configuration": {b, want},
		"in another order":       {Book{b.File, b.ClusterID, []string{"a:1", "b:1"}}, want},
		"another configuration":  {Book{b.File, b.ClusterID, []string{"a:1"}}, nil},
		"another cluster":        {Book{b.File, api.ID{2}, b.Configured}, nil},
	} {
		if got := c.book.Load(); !slices.Equal(got, c.want) {
			t.Errorf("%s: %v, want %v", name, got, c.want)
		}
	}
	if err := (Book{b.File, b.ClusterID, nil}).Save(want); err != nil || !slices.Equal(b.Load(), want) {
		t.Errorf("the first node's file: %v, %v", b.Load(), err)
	}
}

func TestHostileFiles(t *testing.T) {
	b := Book{File: filepath.Join(t.TempDir(), MembersFile)}
	with := func(addresses string) string {
		return fmt.Sprintf(`{"cluster_id": "%s", "addresses": [%s]}`, b.ClusterID, addresses)
	}
	many := `"a:1"`
	for i := range 1000 {
		many += fmt.Sprintf(`, "b:%d"`, i+1)
	}
	for text, want := range map[string]int{"": 0, "{": 0, with("7"): 0, with(`"a:1", ":1"`): 1, with(many): api.MaxMembers, with(`"a:1"`) + strings.Repeat(" ", MaxFile): 0} {
		if err := os.WriteFile(b.File, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if got := b.Load(); len(got) != want {
			t.Errorf("%.120q: %d addresses, want %d", text, len(got), want)
		}
	}
}
