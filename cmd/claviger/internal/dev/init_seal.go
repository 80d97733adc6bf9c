package dev

import (
	"context"
	"fmt"
	"io"
	"path/filepath"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/admin"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/claviger/internal/policy"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/internal/remedy"
	"github.com/claviger/claviger/internal/sealing"
)

func initSealCommand(s *cli.Streams) *cobra.Command {
	var a newApp
	cmd := &cobra.Command{
		Use: "seal NAME", Short: "Create a Go program that seals a file",
		Long: `Creates the folder NAME with a small program that seals a file, its test, the EGo configuration, and claviger.json, which
pins the cluster and the policy. The folder must be new or empty, and the cluster must be running.

On 'claviger dev', the command also creates the policy dev/NAME, which allows the program. For another cluster, create a
policy first and pass it with --policy. It need not allow a build yet: a refused build prints the command that allows it.

For an existing module, 'claviger policy show POLICY --pin' prints the pin alone.`,
		Example: "  claviger init seal orders\n  claviger init seal orders --cluster prod/cluster.json --policy acme/orders",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.create(cmd.Context(), s, args[0], sealTemplate{&a})
		},
	}
	a.flags.Register(s, cmd.Flags())
	cmd.Flags().StringVar(&a.policy, "policy", "", "existing `policy` to pin, as TEAM/NAME or POLICY:<id>")
	cmd.Flags().StringVar(&a.source, "source", "", sourceHelp)
	return cmd
}

// sealTemplate is the template of 'claviger init seal'.
type sealTemplate struct{ app *newApp }

func (t sealTemplate) prepareFiles(ctx context.Context, s *cli.Streams, pinned *clusterfile.File) ([]files.New, error) {
	pin, err := t.pinPolicy(ctx, s, pinned)
	if err != nil {
		return nil, err
	}
	list, err := t.app.renderFiles("newseal/*", "newapp/roots_ego.go.txt")
	if err != nil {
		return nil, err
	}
	return append(list,
		files.New{Name: sealing.PinFile, Content: string(pin)},
		// The program and EGo's mount need this folder, also in a clone.
		files.New{Name: "data/" + files.Ignore, Content: "*\n!" + files.Ignore + "\n"},
		files.New{Name: files.Ignore, Content: fmt.Sprintf("/%s\n/%[1]s.exe\n/go.work*\n/private.pem\n", t.app.name)},
		gitAttributes,
	), nil
}

// pinPolicy returns the pin of the policy in --policy. Without that flag, it creates a policy on the cluster of 'claviger dev'.
func (t sealTemplate) pinPolicy(ctx context.Context, s *cli.Streams, pinned *clusterfile.File) (content []byte, err error) {
	a := t.app
	if a.policy == "" {
		if err := t.createDevPolicy(ctx, s, pinned); err != nil {
			return nil, err
		}
	}
	err = a.flags.Believe(ctx, func(ctx context.Context, v *connect.View) error {
		p, _, err := admin.Inspect(ctx, v, a.policy)
		if err != nil {
			return connect.Unreached(err)
		}
		pin, err := policy.PinOf(v, &p)
		if err != nil {
			return err
		}
		a.policy = pin.Policy
		content, err = pin.Marshal()
		return err
	})
	return content, err
}

func (t sealTemplate) createDevPolicy(ctx context.Context, s *cli.Streams, pinned *clusterfile.File) error {
	a := t.app
	if !exists(filepath.Join(filepath.Dir(a.clusterFile), connect.DevOperator)) {
		return cli.Usagef("--policy is missing, and this is not the cluster of 'claviger dev': create a policy with "+
			"'claviger policy new' and 'claviger policy propose', and pass it as --policy TEAM/%s", a.name)
	}
	if !connect.Listens(pinned.Endpoints) {
		return fmt.Errorf("the cluster of %s is not running: start 'claviger dev', and run this command again", a.clusterFile)
	}
	return a.setUpPolicy(ctx, s, pinned)
}

func (t sealTemplate) printNextSteps(w io.Writer) {
	a := t.app
	exportLine, _ := a.simulatorHints()
	a.printPolicySteps(w, exportLine)
	fmt.Fprintf(w, "\nNext:\n\n  cd %s\n", remedy.Path(a.dir))
	if !a.tidied {
		fmt.Fprint(w, "  go mod tidy\n")
	}
	if a.hardware {
		fmt.Fprint(w, "  go test\n\nREADME.md says how to build the program for SGX or for a confidential VM.\n")
		return
	}
	fmt.Fprint(w, exportLine)
	fmt.Fprint(w, "  go run . 'two chairs'\n")
}
