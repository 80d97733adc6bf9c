package main

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/claviger/claviger/cmd/claviger/internal/journal"
	"github.com/claviger/claviger/cmd/internal/cli"
)

// parseOnly runs a command line without the work of its command. It returns the command, and what was printed as an error.
func parseOnly(t *testing.T, line string) (cmd *cobra.Command, exit int, stderr string) {
	t.Helper()
	var out, errs strings.Builder
	s := &cli.Streams{Out: &out, Err: &errs}
	root, args := newRootCommand(s), strings.Fields(line)
	cmd, _, err := root.Find(args)
	if err != nil {
		t.Fatal(err)
	}
	cmd.PreRunE = nil
	cmd.RunE = func(*cobra.Command, []string) error { return nil }
	exit = cli.Run(t.Context(), root, s, args)
	return cmd, exit, errs.String()
}

func helpOf(t *testing.T, command string) string {
	t.Helper()
	var out strings.Builder
	if exit := run(t.Context(), append(strings.Fields(command), "--help"), nil, nil, &out, &out); exit != 0 {
		t.Fatalf("%s --help: exit code %d\n%s", command, exit, &out)
	}
	return out.String()
}

func TestFormerNameOfAFlagIsRefusedWithTheCurrentOne(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ command, old, current string }{
		{"key derive", "constraint", "policy"},
		{"key retire a/b", "counter", "key-version"},
		{"app call a b", "constraint", "policy"},
		{"app call a b", "counter", "key-version"},
		{"report", "setup-key", "management-key"},
		{"attest", "collateral", "bundle"},
		{"here", "collateral", "collateral-dir"},
		{"collateral show", "dir", "collateral-dir"},
		{"collateral fetch", "pccs", "url"},
		{"measure", "cpus", "vcpus"},
	} {
		_, exit, stderr := parseOnly(t, c.command+" --"+c.old+" 7")
		if want := "write --" + c.current + " instead"; exit != cli.ExitUsage || !strings.Contains(stderr, want) {
			t.Errorf("%s --%s: exit code %d with %q, want a usage error with %q", c.command, c.old, exit, stderr, want)
		}
		if _, exit, stderr := parseOnly(t, c.command+" --"+c.current+" 7"); exit != 0 {
			t.Errorf("%s --%s: exit code %d with %q", c.command, c.current, exit, stderr)
		}
	}
}

// Operators repeat this command from their journals, and from the logs of workloads that can never be rebuilt.
func TestClusterRegistersStillTakesConstraint(t *testing.T) {
	t.Parallel()
	want := []string{"cluster", "registers", "--policy", "C:ab"}
	for _, flag := range []string{"--policy", "--constraint"} {
		cmd, _, _ := parseOnly(t, "cluster registers "+flag+" C:ab")
		if got := journal.CommandLine(cmd); !slices.Equal(got, want) {
			t.Errorf("with %s, the journal has %q, want %q", flag, got, want)
		}
	}
}

func TestSecondValueOfAFlagIsNeverSilent(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		line string
		exit int
		want string
	}{
		{"report --expected a --expected b", cli.ExitUsage, "given twice"},
		{"report --expected a --expected a", 0, ""},
		{"cluster init d --expected a --expected b", cli.ExitUsage, "given twice"},
		{"cluster restore d --sha256 a --sha256 b", cli.ExitUsage, "given twice"},
		{"cluster registers --constraint a --policy b", cli.ExitUsage, "given twice"},
		{"key derive --image-version= --image-version 2", 0, "--image-version is given more than once"},
		{"cluster stop --cluster a --cluster b", 0, "--cluster is given more than once"},
		{"cluster stop --timeout 1s --timeout 2s", 0, "--timeout is given more than once"},
	} {
		_, exit, stderr := parseOnly(t, c.line)
		if exit != c.exit || !strings.Contains(stderr, c.want) || (c.want == "" && stderr != "") {
			t.Errorf("%s: exit code %d with %q, want %d with %q", c.line, exit, stderr, c.exit, c.want)
		}
	}
}

func TestClusterHelpBeginsWithTheUsualCommands(t *testing.T) {
	t.Parallel()
	for _, cmd := range commandAt(newRootCommand(&cli.Streams{}), "cluster").Commands() {
		if cmd.GroupID == "" {
			t.Errorf("the command %s is in no group: add it to clusterGroups", cmd.Name())
		}
	}
	help := helpOf(t, "cluster")
	if !strings.Contains(help, "Available Commands:\n\n Everyday work:\n  apply ") || strings.Contains(help, "\n  setup ") {
		t.Errorf("want apply first, and setup hidden, in the help:\n%s", help)
	}
	for _, path := range rareCommands {
		if help := helpOf(t, path); !strings.Contains(help, "Usage:\n  claviger "+path) {
			t.Errorf("%s has no help of its own:\n%s", path, help)
		}
	}
}

func TestSimulatorFlagsHaveTheirOwnSection(t *testing.T) {
	t.Parallel()
	for command, want := range map[string][]string{
		"cluster status": {"sim"},
		"app call":       {"image-version", "sim"},
		"key derive":     {"debug-enclave", "image", "image-version", "kind", "machine", "out-of-date-tcb", "prod", "signer", "sim", "svn"},
		"cluster quotas": {"sim"}, // its --machine is a quota
		"measure":        nil,
	} {
		general, simulator, _ := strings.Cut(helpOf(t, command), "\nSimulator Flags:\n")
		commandAt(newRootCommand(&cli.Streams{}), command).Flags().VisitAll(func(f *pflag.Flag) {
			row := "      --" + f.Name + " "
			_, generalRows, _ := strings.Cut(general, "\nFlags:\n")
			isSimulator := slices.Contains(want, f.Name)
			if !f.Hidden && (strings.Contains(simulator, row) != isSimulator || strings.Contains(generalRows, row) == isSimulator) {
				t.Errorf("%s: --%s is in the wrong section", command, f.Name)
			}
		})
	}
}

func TestFolderArgumentHasADefault(t *testing.T) {
	t.Parallel()
	folder := t.TempDir()
	pins, other := filepath.Join(folder, "cluster.json"), filepath.Join(folder, "staging.json")
	for _, name := range []string{pins, other} {
		if err := os.WriteFile(name, nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	// Each of these commands fails when it first reads the folder, and names a file there.
	reads := folder + string(filepath.Separator)
	for _, c := range []struct{ variable, line, want string }{
		{"", "apply " + pins, reads + "setup.key"},
		{"", "apply --cluster " + folder, reads + "setup.key"},
		{"elsewhere", "logs " + folder + " a", reads + "setup.key"},
		{pins, "logs a", reads + "setup.key"},
		{folder, "snapshot new.zip", reads + "setup.key"},
		{folder, "recover run", reads + "setup.key"},
		{other, "apply", "needs the cluster's folder"},
		{"", "apply", "DIR is missing"},
		{"", "logs a", "DIR is missing"},
		{"", "logs " + folder, "NAME is missing"},
		{"", "restore " + other, "DIR is missing"},
		{"", "apply " + folder + " --cluster " + folder, "given twice"},
		{"", "status " + folder + " --cluster " + folder, "given twice"},
	} {
		var out strings.Builder
		exit := run(t.Context(), strings.Fields("cluster "+c.line), []string{"CLAVIGER_CLUSTER=" + c.variable}, nil, &out, &out)
		if exit == 0 || !strings.Contains(out.String(), c.want) {
			t.Errorf("%s, with the variable %q: exit code %d with %q, want %q", c.line, c.variable, exit, &out, c.want)
		}
	}
}
