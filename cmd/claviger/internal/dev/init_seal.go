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
	"github.com/claviger/claviger/cmd/claviger/internal/minimums"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/internal/remedy"
	"github.com/claviger/claviger/internal/sealing/pinned"
)

func initSealCommand(s *cli.Streams) *cobra.Command {
	var a newApp
	cmd := &cobra.Command{
		Use: "seal NAME", Short: "Create a Go program that seals a file",
		Long: `Creates the folder NAME with a small program that seals a file, its test, the EGo configuration, and a pin, which names
the cluster and the policy. The cluster must be running. The pin of a simulated cluster is claviger.json, which git
ignores. That of a real cluster is production.json, for builds with the tag ego or nosim.

On 'claviger dev', the command also creates the policy dev/NAME, which allows the program. For another cluster, create a
policy first and pass it with --policy. It need not allow a build yet: a refused build prints the command that allows it.

In a clone or an existing module, the command writes only the pin, and never replaces that of a real cluster. Give the
program's folder, such as '.', or run the command in the module with the name that the program passes to claviger.Open.
To create a new program inside a module, write ./NAME.`,
		Example: `  claviger init seal orders
  claviger init seal .
  claviger init seal orders --cluster prod/cluster.json --policy acme/orders`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if dir, name, exists := findProgram(args[0]); exists {
				return sealTemplate{&a}.writeOnlyPin(cmd.Context(), s, dir, name)
			}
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

func (t sealTemplate) prepareFiles(ctx context.Context, s *cli.Streams, cluster *clusterfile.File) ([]files.New, error) {
	pin, err := t.pinPolicy(ctx, s, cluster)
	if err != nil {
		return nil, err
	}
	list, err := t.app.renderFiles("newseal/*", "newapp/roots_ego.go.txt")
	if err != nil {
		return nil, err
	}
	if !t.app.hardware {
		list = append(list, files.New{Name: productionPin}) // claviger.Open says how to fill the empty file
	}
	ignored := fmt.Sprintf("/%s\n/%[1]s-bundle*\n/%[1]s.exe\n/%s\n/claviger-dev/\n/go.work*\n/private.pem\n", t.app.name, pinned.PinFile)
	return append(list,
		files.New{Name: t.pinFile(), Content: string(pin)},
		// The program and EGo's mount need this folder, also in a clone.
		files.New{Name: "data/" + files.Ignore, Content: "*\n!" + files.Ignore + "\n"},
		files.New{Name: files.Ignore, Content: ignored},
		gitAttributes,
	), nil
}

// productionPin is the file that newseal/pin_production.go.txt embeds.
const productionPin = "production.json"

func (t sealTemplate) pinFile() string {
	if t.app.hardware {
		return productionPin
	}
	return pinned.PinFile
}

// pinPolicy returns the pin of the policy in --policy. Without that flag, it creates a policy on the cluster of 'claviger dev'.
func (t sealTemplate) pinPolicy(ctx context.Context, s *cli.Streams, pinned *clusterfile.File) (content []byte, err error) {
	a := t.app
	if a.policy == "" {
		if err := t.createDevPolicy(ctx, s, pinned); err != nil {
			return nil, err
		}
	}
	err = a.flags.WithCompliantMember(ctx, func(ctx context.Context, v *connect.View) error {
		p, _, err := admin.Inspect(ctx, v, a.policy)
		if err != nil {
			return connect.Unreached(err)
		}
		pin, err := minimums.PinOf(ctx, s, v, &p)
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
