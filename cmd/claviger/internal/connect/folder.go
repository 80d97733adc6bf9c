package connect

import (
	"cmp"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/internal/cli"
)

// specNames are the names under which a cluster folder may have its specification.
var specNames = []string{"cluster.yaml", "cluster.yml"}

// clusterFileAt returns the cluster file for a path that names that file, the cluster's folder, or cluster.yaml in it.
func clusterFileAt(path string) string {
	if info, err := os.Stat(path); err == nil && info.IsDir() {
		return filepath.Join(path, clusterName)
	}
	if slices.Contains(specNames, filepath.Base(path)) {
		return filepath.Join(filepath.Dir(path), clusterName)
	}
	return path
}

// Folder returns the cluster folder for a path that names that folder, or cluster.json or cluster.yaml in it. It refuses
// any other file, because the folder around a renamed cluster file may belong to another cluster.
func Folder(path string) (string, error) {
	info, err := os.Stat(path)
	base := filepath.Base(path)
	switch {
	case err == nil && info.IsDir():
		return path, nil
	case base == clusterName || slices.Contains(specNames, base):
		return filepath.Dir(path), nil
	case err == nil:
		return "", cli.Usagef("%s is a file, but this command needs the cluster's folder; specify the folder that 'claviger cluster init' has written", path)
	}
	return path, nil // the command reports a missing folder, or creates it
}

// WithFolderDefault changes a command whose first argument, DIR, is the cluster folder. The argument may then also name the
// cluster's file, and may be left out in favour of --cluster or ClusterVariable. The command's own code always gets a folder.
func WithFolderDefault(s *cli.Streams, cmd *cobra.Command) *cobra.Command {
	var flag string
	cmd.Flags().StringVar(&flag, "cluster", "", "the cluster's folder or `file`, in place of DIR; default $"+ClusterVariable)
	names := strings.Fields(cmd.Use)[1:]
	cmd.Use = strings.Replace(cmd.Use, " DIR", " [DIR]", 1)
	cmd.Args = cobra.MaximumNArgs(len(names))

	run := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		hasFolder := beginsWithFolder(names, args)
		fallback := cmp.Or(flag, s.Getenv(ClusterVariable))
		switch {
		case hasFolder && flag != "":
			return cli.Usagef("the cluster is given twice, as %s and with --cluster; leave one out", args[0])
		case !hasFolder && fallback == "":
			return cli.Usagef("%s is missing, as in '%s %s'; DIR may be left out if %s is set",
				missingArgument(names, args), cmd.CommandPath(), strings.Join(names, " "), ClusterVariable)
		case !hasFolder:
			if flag == "" {
				s.Notice("using " + fallback + ", from " + ClusterVariable)
			}
			args = slices.Concat([]string{fallback}, args)
		}
		folder, err := Folder(args[0])
		if err != nil {
			return err
		}
		return run(cmd, slices.Concat([]string{folder}, args[1:]))
	}
	return cmd
}

// beginsWithFolder reports whether the first of args is DIR. names are the placeholders of the usage line, which begin with DIR.
func beginsWithFolder(names, args []string) bool {
	if len(args) == 0 {
		return false
	}
	if len(args) == len(names) {
		return true
	}
	// An argument is missing. If the last one is required, the missing one must be DIR.
	if lastIsRequired := names[len(names)-1][0] != '['; lastIsRequired {
		return false
	}
	// The only argument of "restore [DIR] [SNAPSHOT]" may be either of the two. It is the snapshot if Folder refuses it.
	_, err := Folder(args[0])
	return err == nil
}

// missingArgument guesses which argument the user has forgotten, when one is missing and DIR has no default.
func missingArgument(names, args []string) string {
	if len(args) > 0 {
		// If the first argument names a cluster's folder or its cluster.yaml, the last argument is the missing one.
		if _, err := os.Stat(clusterFileAt(args[0])); err == nil && clusterFileAt(args[0]) != args[0] {
			return names[len(names)-1]
		}
	}
	return "DIR"
}
