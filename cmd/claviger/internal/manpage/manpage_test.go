package manpage

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/internal/cli"
)

// writePages runs 'tool man' in a small command tree, and returns the folder with the pages.
func writePages(t *testing.T) string {
	t.Helper()
	var out strings.Builder
	s := &cli.Streams{Out: &out, Err: &out}
	nothing := func(*cobra.Command, []string) {}
	get := &cobra.Command{
		Use: "get NAME", Short: "Get it", Run: nothing,
		Long:    ".so other\n'br\n\nA \\fBbackslash, and 4fe6… " + strings.Repeat("f", 64),
		Example: "  tool get ~/a --policy 'x'",
	}
	get.Flags().String("policy", "p", "`name` of the policy\n.so other")
	get.Flags().String("sim", "", "world `file`")
	get.Flags().String("constraint", "", "a hidden flag")
	get.Flags().Lookup("constraint").Hidden = true
	root := &cobra.Command{Use: "tool", Short: "A tool"}
	root.AddCommand(get,
		&cobra.Command{Use: "rare", Short: "Rarely needed", Hidden: true, Run: nothing},
		Command(s, func(_ *cobra.Command, name string) bool { return name == "sim" }))
	root.CompletionOptions.DisableDefaultCmd = true

	dir := filepath.Join(t.TempDir(), "man1")
	if code := cli.Run(t.Context(), root, s, []string{"man", dir}); code != 0 {
		t.Fatalf("exit code %d: %s", code, &out)
	}
	return dir
}

func TestEachCommandHasAPage(t *testing.T) {
	t.Parallel()
	entries, err := os.ReadDir(writePages(t))
	if err != nil {
		t.Fatal(err)
	}
	var names []string
	for _, e := range entries {
		names = append(names, e.Name())
	}
	if want := []string{"tool-get.1", "tool-man.1", "tool-rare.1", "tool.1"}; !slices.Equal(names, want) {
		t.Errorf("the pages are %q, want %q", names, want)
	}
}

func TestHelpTextStaysText(t *testing.T) {
	t.Parallel()
	raw, err := os.ReadFile(filepath.Join(writePages(t), "tool-get.1"))
	if err != nil {
		t.Fatal(err)
	}
	text := string(raw)
	for _, want := range []string{
		`.TH "TOOL\-GET" 1 "" `,
		"\n\\&.so other\n\\(aqbr\n.PP\n",
		`A \efBbackslash, and 4fe6\[u2026]`,
		`  tool get \(ti/a \-\-policy \(aqx\(aq`,
		"\\fB\\-\\-policy name\\fR\nname of the policy .so other (default \\(dqp\\(dq)\n",
		".SH \"SIMULATOR OPTIONS\"\n.TP\n\\fB\\-\\-sim file",
		`\-\-json`,
		`f\:fffff`,
	} {
		if !strings.Contains(text, want) {
			t.Errorf("the page lacks %q:\n%s", want, text)
		}
	}
	if strings.Contains(text, "constraint") {
		t.Errorf("the page shows a hidden flag:\n%s", text)
	}
}
