package store

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/backup"
	"github.com/claviger/claviger/internal/pause"
	"github.com/claviger/claviger/internal/redact"
	"github.com/claviger/claviger/internal/workload/stores"
)

const (
	maxURL           = 8 << 10     // the maximum length of a database URL, in bytes
	maxUnmigrated    = 1000        // the maximum number of unmigrated stores in the result; the host's log lists all
	progressInterval = time.Second // the delay between progress lines, and between retries while the host is busy
)

func moveCommand(s *cli.Streams) *cobra.Command {
	var order stores.MoveOrder
	var url string
	cmd := &cobra.Command{
		Use: "move DIR [DATABASE]", Short: "Migrate a running app or function host from files to PostgreSQL",
		Long: `Migrates all projects of a function host, or all maps of an app, from the data directory DIR to a database while it keeps serving. Run
the command on the same machine. DATABASE is a URL like the host's store setting; use - to read it from standard input and keep the
password out of the process list. The host opens the connection, so its own PGPASSWORD applies.
Files that the URL names must be beside a function host's configuration, or in an app's data directory.

The host tests the database first, and changes nothing if that fails. It then saves the URL in DIR/store.url.json and migrates one
project at a time, pausing that project's calls. Apps that use App.Files cannot be migrated. A migration cannot be reversed.

The exit code is 0 when everything is in the database. After an interruption or error, repeat the command; DATABASE is then optional.`,
		Example: `  claviger store move data - --address http://10.0.0.7:7401 <database.url
  claviger store move data 'postgres://claviger@db.example/claviger?sslmode=verify-full&passfile=pgpass'`,
		Args: cobra.RangeArgs(1, 2),
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			if url != "" && !isHTTPURL(url) {
				return cli.Usagef("--url: use the form http://127.0.0.1:17402. It is the function host's, not the database's")
			}
			if isDatabase(args[0]) {
				return cli.Usagef("specify the host's data directory first, and then the database")
			}
			if len(args) > 1 {
				order.Store, err = databaseURL(s, args[1])
				if err != nil {
					return err
				}
			}
			return migrateStores(cmd.Context(), s, args[0], url, &order)
		},
	}
	cmd.Flags().StringVar(&order.Address, "address", "",
		"`URL` at which other function hosts reach this one; default its listen.api, if that names one address")
	cmd.Flags().StringVar(&url, "url", "", "`URL` of the function host's listen.admin, if you reach it at another address, as in a container")
	return cmd
}

// isHTTPURL reports whether text is an http or https URL with a host.
func isHTTPURL(text string) bool {
	u, err := redact.Parse(text)
	return err == nil && u.Host != "" && (u.Scheme == "http" || u.Scheme == "https")
}

func isDatabase(text string) bool {
	return strings.HasPrefix(text, "postgres://") || strings.HasPrefix(text, "postgresql://")
}

// databaseURL returns the URL that the argument DATABASE gives, or reads it from standard input if the argument is "-".
// Its errors never quote the URL, which may contain a password.
func databaseURL(s *cli.Streams, text string) (string, error) {
	if text == "-" {
		raw, err := s.ReadText(text, maxURL)
		if err != nil {
			return "", err
		}
		text = strings.TrimSpace(string(raw))
	}
	if !isDatabase(text) || len(text) > maxURL {
		return "", cli.Usagef("write the database like postgres://role@host:5432/database?sslmode=verify-full")
	}
	return text, nil
}

// moveProgress collects the progress updates of a migration. It is also the result of the command.
type moveProgress struct {
	Moved int                `json:"moved"`          // the number of stores that this run has migrated
	Left  []stores.LeftStore `json:"left,omitempty"` // the first maxUnmigrated stores that could not be migrated

	last            stores.MoveNews // the latest update
	unmigratedCount int             // the number of all stores that could not be migrated
	lastPrinted     time.Time       // when the last progress line was printed
}

// processKind returns the word that messages use for the migrating process.
func processKind(news *stores.MoveNews) string {
	if news.App {
		return "app"
	}
	return "host"
}

// storeKind returns the word that messages use for that process's stores.
func storeKind(news *stores.MoveNews) string {
	if news.App {
		return "maps"
	}
	return "projects"
}

// recordUpdate records one progress update from the process. It prints a progress line at most once per progressInterval.
func (m *moveProgress) recordUpdate(progress io.Writer, news stores.MoveNews) {
	if news.Begun && !m.last.Begun {
		fmt.Fprintf(progress, "the %s now uses the database, also after a restart; %s still in files: %d\n",
			processKind(&news), storeKind(&news), news.Of)
		m.lastPrinted = time.Now()
	}
	m.last = news
	m.Moved = news.Moved
	if news.Left != nil {
		m.unmigratedCount++
		if m.unmigratedCount <= maxUnmigrated {
			m.Left = append(m.Left, *news.Left)
		}
	}
	if news.Begun && time.Since(m.lastPrinted) >= progressInterval {
		fmt.Fprintf(progress, "%d of %d %s migrated\n", news.Moved, news.Of, storeKind(&news))
		m.lastPrinted = time.Now()
	}
}

func (m *moveProgress) printText(w io.Writer) {
	rows := cli.Rows{W: w}
	rows.Add("moved", "%d of %d %s", m.Moved, m.last.Of, storeKind(&m.last))
	for _, l := range m.Left {
		rows.Add("NOT MIGRATED", "%s: %s", cli.OneLine(l.Name), cli.OneLine(l.Reason))
	}
	if m.last.Reason != "" || m.unmigratedCount > 0 {
		return // the migration is incomplete
	}
	if m.last.App {
		fmt.Fprintln(w, "\nAll maps are in the database. Further instances can start with the same URL in CLAVIGER_STORE. Back up the database from now on.")
	} else {
		fmt.Fprintln(w, "\nAll projects are in the database. Further hosts can start with the same store and runtime. Back up the database from now on.")
	}
}

// migrateStores tells the process whose data directory is dir to migrate its stores, and follows its progress to the end.
func migrateStores(ctx context.Context, s *cli.Streams, dir, url string, order *stores.MoveOrder) error {
	var m moveProgress
	// sendOrder sends the request to migrate, and records the progress updates in the response.
	sendOrder := func() error {
		return backup.Give(ctx, dir, url, stores.MovePath, order, func(news stores.MoveNews) { m.recordUpdate(s.Err, news) })
	}
	err := sendOrder()
	if errors.Is(err, backup.ErrBusy) {
		fmt.Fprintf(s.Err, "waiting: %v\n", err)
	}
	for errors.Is(err, backup.ErrBusy) {
		_ = pause.For(ctx, progressInterval) // if ctx is cancelled, sendOrder fails
		err = sendOrder()
	}

	switch {
	case errors.Is(err, backup.ErrNotRunning) && url == "" && backup.Running(ctx, dir):
		return fmt.Errorf("the process with its data in %s cannot be migrated while it is serving; its log says why", dir)
	case errors.Is(err, backup.ErrNotRunning):
		return fmt.Errorf(
			"%w\nStart the function host or app of %s. If it runs, check that this is its data directory, or specify its listen.admin with --url",
			err, dir)
	case !m.last.Ended && ctx.Err() != nil:
		return errors.New("interrupted. The host continues a migration that it has started: repeat the command to see the result")
	case !m.last.Ended && (err == nil || m.last.Begun): // the updates have stopped before the last one
		return errors.New("the function host or app has stopped answering. Start it if it has ended, and repeat the command")
	case !m.last.Ended: // the request has failed before a migration began
		return err
	case !m.last.Begun: // the process has given up before it began to migrate
		return fmt.Errorf("nothing was changed at the %s: %s", processKind(&m.last), m.last.Reason)
	}

	if err := s.Print(&m, m.printText); err != nil {
		return err
	}
	if m.last.Reason != "" {
		return fmt.Errorf("the migration has stopped; fix this and repeat the command: %s", m.last.Reason)
	}
	if m.unmigratedCount > 0 {
		return fmt.Errorf("%s that are not in the database: %d. Fix the cause, and repeat the command", storeKind(&m.last), m.unmigratedCount)
	}
	return nil
}
