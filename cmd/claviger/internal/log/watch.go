package log

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
)

// errRecovered is returned once, by the check that first finds a new epoch. It is an error so that a recovery cannot go
// unnoticed.
var errRecovered = errors.New("THE CLUSTER WAS RECOVERED")

func logWatchCommand(s *cli.Streams) *cobra.Command {
	f := &watchFlags{}
	cmd := &cobra.Command{
		Use: "watch LOG", Short: "Check that a published transparency log is append-only",
		Long: `Checks that the published log (a directory or URL) is signed by the pinned cluster and extends the last head that was seen. The
command fails if the log was rewritten or rolled back, or has too few cosignatures. After a recovery it fails once, and reports
how many key releases were lost. Run it where neither the cluster's hosts nor its operators can modify the --seen file.

With --every, it keeps watching and reports problems on standard error.`,
		Example: `  claviger log watch https://log.example.com --cluster cluster.json --seen head.txt
  claviger log watch https://log.example.com --cluster cluster.json --seen head.txt --witnesses witnesses.txt --every 1m`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error { return f.run(cmd.Context(), s, args[0]) },
	}
	f.cluster.RegisterOffline(s, cmd.Flags())
	cmd.Flags().StringVar(&f.seen, "seen", "", "`file` that stores the last seen log head; required, and created on the first run")
	cmd.Flags().StringVar(&f.witnesses, "witnesses", "", "`file` with the witnesses and their quorum")
	cmd.Flags().DurationVar(&f.every, "every", 0, "keep running, and check at this `interval`")
	return cmd
}

type watchFlags struct {
	cluster         connect.Flags
	seen, witnesses string
	every           time.Duration
}

func (f *watchFlags) run(ctx context.Context, s *cli.Streams, log string) error {
	if f.seen == "" {
		return cli.Usagef("--seen is missing: without the last head, a rollback goes unnoticed. Name a file, which the first run creates")
	}
	file, err := f.cluster.PinnedOffline()
	if err != nil {
		return err
	}
	w, err := connect.NewWatcher(s, file, log, f.witnesses)
	if err != nil {
		return err
	}

	var last api.LogHead
	_, err = os.Stat(f.seen)
	if !errors.Is(err, fs.ErrNotExist) {
		raw, err := s.ReadFile(f.seen, api.MaxCosignedNote)
		if err != nil {
			return err
		}
		last.Note = string(raw)
	}
	return cli.Repeat(ctx, s, f.every, func() error {
		current, err := w.Look(ctx, last)
		if err != nil {
			return err
		}
		if current.Note != last { // current.Note is an api.LogHead, and its own field Note is the text to save
			if err := files.Replace(f.seen, []byte(current.Note.Note)); err != nil {
				return err
			}
		}
		last = current.Note
		if current.New > 0 || f.every == 0 {
			out := logSummary{Epoch: current.Epoch, Size: current.Size, New: current.New, Root: current.Root}
			if err := s.Print(out, func(w io.Writer) { fmt.Fprintln(w, out) }); err != nil {
				return err
			}
		}
		if r := current.Recovered; r != nil {
			err := fmt.Errorf("%w: epoch %d continues from epoch %d without its newest %d key releases, of %d",
				errRecovered, current.Epoch, r.From, r.Lost, r.Kept+r.Lost)
			if r.LostBetween > 0 {
				err = fmt.Errorf("%w, and without %d key releases of the epochs between them", err, r.LostBetween)
			}
			return err
		}
		return nil
	})
}

// logSummary describes the head of a published log. It is the result of 'claviger log watch'.
type logSummary struct {
	Epoch uint64 `json:"epoch"`
	Size  int64  `json:"log_size"`
	New   int64  `json:"new"` // the number of entries that were added since the previous head
	Root  api.ID `json:"log_root"`
}

func (l logSummary) String() string {
	return fmt.Sprintf("epoch %d: %d leaves, %d new, head %s", l.Epoch, l.Size, l.New, l.Root)
}
