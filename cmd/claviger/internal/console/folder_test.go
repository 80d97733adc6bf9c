package console

import (
	"fmt"
	"io"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterfolder"
	"github.com/claviger/claviger/cmd/claviger/internal/clusterspec"
	"github.com/claviger/claviger/cmd/claviger/internal/clusterstatus"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/internal/cli"
)

func TestConsoleFollowsTheFolder(t *testing.T) {
	t.Chdir(t.TempDir())
	key := strings.Repeat("ab", 32)
	write := func(name, content string) {
		if err := clusterfolder.Write(".", "lab/"+name, []byte(content)); err != nil {
			t.Fatal(err)
		}
	}
	writeSpec := func(second string) {
		write(clusterspec.File, fmt.Sprintf("nodes: {a: a.example, b: %s}\naccess: {setup: {key: %s, role: admin}}\n", second, key))
	}
	var warnings strings.Builder
	open := func(nodes ...string) *consoleReader {
		s := &cli.Streams{Out: io.Discard, Err: &warnings}
		r, err := newConsoleReader(s, &consoleFlags{cluster: connect.Flags{Streams: s, Cluster: "lab"}, nodes: nodes})
		if err != nil {
			t.Fatal(err)
		}
		r.followFolder("")
		return r
	}
	wantNodes := func(r *consoleReader, want string) {
		t.Helper()
		if got := strings.Join(r.nodes.currentAddresses(), " "); got != want {
			t.Fatalf("the nodes are %q, want %q; warnings: %s", got, want, &warnings)
		}
	}

	writeSpec("b.example")
	wantNodes(open(), "")
	if !strings.Contains(warnings.String(), "--management-key") {
		t.Errorf("a folder without setup.key gives the warning %q, want one that names --management-key", &warnings)
	}
	write(clusterspec.SetupKeyFile, key+"\n")
	wantNodes(open("http://other.example:7301"), "http://other.example:7301")
	r := open()
	wantNodes(r, "https://a.example:7501 https://b.example:7501")
	writeSpec("new.example")
	wantNodes(r, "https://a.example:7501 https://new.example:7501")

	alone := nodeFindings("b", &clusterstatus.MemberHealth{Answers: true, Alone: true}, "")[0]
	if got, want := r.folder.completeCommand(alone), "claviger cluster logs lab b"; got != want {
		t.Errorf("the remedy is %q, want %q", got, want)
	}
}
