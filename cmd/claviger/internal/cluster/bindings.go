package cluster

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/userinput"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/derive"
)

// maxBindingLine is the number of bytes allowed for each binding in the file of --drop-unsafe. Only the file's total size
// is checked.
const maxBindingLine = 256

// bindingsFlags are the flags of 'cluster bindings'. A binding is a constraint that has rollback registers.
type bindingsFlags struct {
	statementFlags
	keep     []string
	dropFile string
}

func clusterBindingsCommand(s *cli.Streams) *cobra.Command {
	var f bindingsFlags
	cmd := &cobra.Command{
		Use: "bindings", Short: "List or drop the constraints that use rollback registers, as an operator",
		Long: fmt.Sprintf(`Anyone with a genuine enclave can invent constraints and exhaust the cluster's capacity for rollback registers. This command
lists the constraints by id (the cluster stores only their hashes), oldest first. Use --keep to exclude your own.

To free capacity, save the list, delete every line that may belong to a legitimate workload, and pass the file to
--drop-unsafe. One statement drops up to %d constraints. Their stores can never be opened again.`, api.MaxBindings) + howToSign,
		Example: `  claviger cluster bindings --keep C:4fe6… --cluster cluster.json > unwanted.txt
  claviger cluster bindings --keep C:4fe6… --drop-unsafe unwanted.txt --key operator.key --cluster cluster.json`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			drops := cmd.Flags().Changed("drop-unsafe")
			if !drops && f.hasSigningFlags() {
				return cli.Usagef("there is nothing to sign without --drop-unsafe")
			}
			list, err := f.listBindings(cmd)
			if err != nil {
				return err
			}
			if drops {
				return f.dropListed(cmd, s, list)
			}
			return s.Print(api.BindingList{Bindings: list}, func(w io.Writer) { writeBindings(w, list) })
		},
	}
	cmd.Flags().StringArrayVar(&f.keep, "keep", nil, "`constraint` that is neither listed nor dropped; may be repeated")
	cmd.Flags().StringVar(&f.dropFile, "drop-unsafe", "", "`file` whose lines begin with the ids to drop permanently")
	f.register(s, cmd.Flags())
	return cmd
}

// listBindings returns the cluster's bindings, oldest first, without those of --keep.
func (f *bindingsFlags) listBindings(cmd *cobra.Command) (list []api.Binding, err error) {
	var simulated bool
	err = f.cluster.WithCompliantMember(cmd.Context(), func(ctx context.Context, v *connect.View) (err error) {
		simulated = v.Manifest.Root.Simulated
		list, err = v.Client.Bindings(ctx)
		return connect.Unreached(err)
	})
	if err != nil {
		return nil, err
	}
	for _, text := range f.keep {
		c, err := userinput.ParseConstraint("--keep", text)
		if err != nil {
			return nil, err
		}
		id, err := derive.Registers(derive.RealmOf(simulated, c.Insecure()), derive.Constraint(c.String()))
		if err != nil {
			return nil, err
		}
		at := slices.IndexFunc(list, func(b api.Binding) bool { return b.ID == id })
		if at < 0 { // ignoring a mistyped constraint would leave the intended one in the list
			return nil, cli.Usagef("--keep %s: this constraint has no rollback registers, or is listed twice; compare it with the app's", c)
		}
		list = slices.Delete(list, at, at+1)
	}
	slices.SortFunc(list, func(a, b api.Binding) int { return cmp.Compare(a.Number, b.Number) })
	return list, nil
}

func writeBindings(w io.Writer, list []api.Binding) {
	fmt.Fprintf(w, "# %d constraints have registers\n", len(list))
	for _, b := range list {
		debug := ""
		if b.Debug {
			debug = ", DEBUG"
		}
		fmt.Fprintf(w, "%s  number %d, %d registers, %d removed%s\n", b.ID, b.Number, b.Registers, b.Removed, debug)
	}
}

// dropListed creates the statement that drops the bindings in the file of --drop-unsafe. It refuses an id that is not in the
// given list of bindings.
func (f *bindingsFlags) dropListed(cmd *cobra.Command, s *cli.Streams, list []api.Binding) error {
	text, err := s.ReadText(f.dropFile, maxBindingLine*api.MaxBindings)
	if err != nil {
		return err
	}
	known := make(map[api.ID]api.Binding, len(list))
	for _, b := range list {
		known[b.ID] = b
	}

	var drop api.BindingsDrop
	var registers, nonDebug uint64
	for i, line := range strings.Split(string(text), "\n") {
		words := strings.Fields(line)
		if len(words) == 0 || strings.HasPrefix(words[0], "#") {
			continue
		}
		id, err := api.ParseID(strings.ToLower(words[0]))
		b, listed := known[id]
		if err != nil || !listed {
			return cli.Usagef("%s, line %d: %.64q is not in the list, belongs to --keep, or is listed twice", f.dropFile, i+1, words[0])
		}
		delete(known, id)
		drop.IDs = append(drop.IDs, id)
		registers += b.Registers
		if !b.Debug {
			nonDebug++
		}
	}
	slices.SortFunc(drop.IDs, func(a, b api.ID) int { return bytes.Compare(a[:], b[:]) })
	if err := drop.Check(); err != nil {
		return cli.Usagef("%s: %w", f.dropFile, err)
	}
	return f.run(cmd, s, func(api.Cluster, *api.Manifest) (api.AdminBody, []string, error) {
		return &drop, []string{
			fmt.Sprintf("removes ALL %d registers of %d constraints permanently; %d of them are not for debug enclaves", registers, len(drop.IDs), nonDebug),
			"their stores and backups can never be opened again, and they cannot create new ones",
		}, nil
	})
}
