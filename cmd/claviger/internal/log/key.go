package log

import (
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
)

func logKeyCommand(s *cli.Streams) *cobra.Command {
	var cluster connect.Flags
	var epoch uint64
	cmd := &cobra.Command{
		Use: "key", Short: "Print the transparency log's public key, for witnesses and other tools",
		Long: `Prints the key that signs the transparency log, in signed-note format. It is read offline from the cluster file. Each
epoch's log has its own name, so witnesses need the new key after a recovery.`,
		Example: "  claviger log key --cluster cluster.json",
		Args:    cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error {
			file, err := cluster.PinnedOffline()
			if err != nil {
				return err
			}
			if epoch < 1 || epoch > api.MaxEpoch {
				return cli.Usagef("--epoch %d: epochs are numbered from 1 to %d", epoch, api.MaxEpoch)
			}
			key, err := api.LogKey(file.IdentityKey, file.ClusterID, epoch)
			if err != nil {
				return err
			}
			out := logKey{epoch, api.LogOrigin(file.ClusterID, epoch), key}
			return s.Print(out, func(w io.Writer) { fmt.Fprintln(w, key) })
		},
	}
	cluster.RegisterOffline(s, cmd.Flags())
	cmd.Flags().Uint64Var(&epoch, "epoch", 1, "`number` of the epoch, as 'claviger cluster status' shows it")
	return cmd
}

// logKey is the result of 'claviger log key'.
type logKey struct {
	Epoch  uint64 `json:"epoch"`
	Origin string `json:"origin"`
	Key    string `json:"key"`
}
