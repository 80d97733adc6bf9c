// Package store implements 'claviger store'. It inspects the encrypted store of a simulated enclave, and migrates the
// stores of an app or a function host to a database.
package store

import (
	"bufio"
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/docker/go-units"
	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/postgres"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

// Command returns the command group 'claviger store'.
func Command(s *cli.Streams) *cobra.Command {
	return cli.Group("store", "Migrate stores to a database, or inspect those of simulated enclaves",
		storeCheckCommand(s), storeStatsCommand(s), storeExportCommand(s), moveCommand(s))
}

const storeHelp = `

PATH is the store's file, such as data/orders.a, or its name with --postgres. The command attests a simulated enclave to
obtain the store's key (--name), and changes nothing. A real enclave's store can be opened only inside it, with the
package enclave/persist. Stop any program that has the store open: the store is locked, and a copy made during writes
may be inconsistent.`

// storeFlags holds the flags that select a store, the simulated enclave that owns it, and its key.
type storeFlags struct {
	s       *cli.Streams
	cluster connect.Flags
	image   connect.ImageFlags
	key     connect.KeyFlags

	registerName string
	database     string
	schema       string
}

func (f *storeFlags) registerFlags(s *cli.Streams, cmd *cobra.Command) {
	f.s = s
	f.cluster.Register(s, cmd.Flags())
	f.image.Register(cmd)
	f.key.Register(cmd, "`text` of the constraint that the store's key is bound to; default this exact image")
	const defaultPurpose = "aes-256"
	cmd.Flags().Lookup("purpose").DefValue = defaultPurpose
	f.key.Purpose = defaultPurpose
	cmd.Flags().StringVar(&f.registerName, "register", "", "`name` of the store's rollback register, to refuse an outdated copy")
	cmd.Flags().StringVar(&f.database, "postgres", "", "`URL` of the database that has the store")
	cmd.Flags().StringVar(&f.schema, "schema", "", "database schema; default claviger")
}

// withStore opens the store at path read-only, passes it to the given function, and closes it.
func (f *storeFlags) withStore(ctx context.Context, path string, do func(context.Context, *persist.Map) error) error {
	t, err := f.cluster.Open()
	if err != nil {
		return err
	}
	tee, err := f.image.Launch(t)
	if err != nil {
		return err
	}
	if f.key.Constraint == "" {
		f.key.Constraint = tee.Image().Constraint()
	}
	if err := f.cluster.ResolvePolicyName(ctx, &f.key.Constraint); err != nil {
		return err
	}
	if err := f.key.Check(); err != nil {
		return err
	}
	c, err := t.Client(tee)
	if err != nil {
		return err
	}
	defer c.Close()

	request := f.key.Request()
	request.Newest = true // the store is only read, and refuses a wrong key
	m, err := f.openStore(ctx, c, path, request)
	if errors.Is(err, persist.ErrWrongKey) && f.cluster.IsDev() && !namesGeneration(request.Version) {
		// Up to release 0.8.0, each start of 'claviger dev' added a root generation, so try the keys of the earlier
		// ones. If the cluster does not answer, status.Generation is zero, and the original error is returned.
		status, _ := c.Cluster(ctx)
		for generation := uint64(1); generation < status.Generation && errors.Is(err, persist.ErrWrongKey); generation++ {
			request.Version.Generation = generation
			m, err = f.openStore(ctx, c, path, request)
		}
	}
	if err != nil {
		return err
	}
	return errors.Join(do(ctx, m), m.Close())
}

// namesGeneration reports whether v selects a particular root generation.
func namesGeneration(v api.Version) bool {
	return v.Generation != 0 || v.GenerationID != (api.ID{})
}

// openStore obtains the requested key from the cluster, and opens the store at path with it.
func (f *storeFlags) openStore(ctx context.Context, c *client.Client, path string, request api.KeyRequest) (*persist.Map, error) {
	// A store consists of the files NAME.a and NAME.b, and path may name either.
	name := strings.TrimSuffix(filepath.Base(path), ".a")
	name = strings.TrimSuffix(name, ".b")
	o := persist.Options{
		Files:             persist.Dir(filepath.Dir(path)),
		Name:              name,
		NoFreshnessUnsafe: f.registerName == "",
		ReadOnly:          true,
	}
	ctx, cancel, err := f.cluster.Limited(ctx)
	if err != nil {
		return nil, err
	}
	defer cancel()

	stopKeyNotice := connect.Patiently(f.cluster.Streams, "the cluster to answer", f.cluster.Timeout)
	o.Key, _, err = c.Key(ctx, request)
	stopKeyNotice()
	if err != nil {
		return nil, connect.Unreached(err)
	}
	defer o.Key.Destroy()

	stopOpenNotice := connect.Patiently(f.cluster.Streams, "the store to open", f.cluster.Timeout)
	defer stopOpenNotice()
	if f.registerName != "" {
		o.Register, err = c.Register(f.key.Constraint, f.registerName)
		if err != nil {
			return nil, err
		}
	}
	if f.database != "" {
		// The table is never closed, because its connections end with the process when the command returns.
		table, err := postgres.Open(ctx, postgres.Config{URL: f.database, Schema: f.schema, AnyFileUnsafe: true}) // the URL is the user's own
		if err != nil {
			return nil, err
		}
		o.Files = nil
		o.Table = table
		o.Name = path // in a database, the argument is the store's name
	}

	m, err := persist.Open(ctx, o)
	switch {
	case errors.Is(err, persist.ErrWrongKey):
		return nil, fmt.Errorf("%w; check --name, --policy, --image and --generation, which select the key", err)
	case errors.Is(err, persist.ErrLocked):
		return nil, fmt.Errorf("%w; stop the program that has it open first: a copy that is made meanwhile may be inconsistent", err)
	case errors.Is(err, persist.ErrNotFound):
		return nil, cli.Usagef("%s: there is no store; specify its file, as in data/orders.a", path)
	}
	return m, err
}

// newCommand returns a command that opens the store which its argument names, and passes it to the given function.
func (f *storeFlags) newCommand(s *cli.Streams, use, short, long, example string, do func(context.Context, *persist.Map) error) *cobra.Command {
	cmd := &cobra.Command{
		Use:     use + " PATH",
		Short:   short,
		Long:    long + storeHelp,
		Example: example,
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if f.database == "" {
				if err := cli.Unused(cmd, "without --postgres", "schema"); err != nil {
					return err
				}
			}
			return f.withStore(cmd.Context(), args[0], do)
		},
	}
	f.registerFlags(s, cmd)
	return cmd
}

func storeStatsCommand(s *cli.Streams) *cobra.Command {
	return new(storeFlags).newCommand(s, "stats", "Show the size and digest of a store",
		`Prints the number of entries, the space that they use, and the digest of the store's state. 'claviger cluster registers'
needs this digest to accept a restored backup.`,
		`  claviger store stats data/orders.a --sim tour/world.json --machine laptop --image orders --name db`,
		func(_ context.Context, m *persist.Map) error {
			stats, err := m.Stats()
			if err != nil {
				return err
			}
			return printStats(s, stats)
		})
}

func printStats(s *cli.Streams, st persist.Stats) error {
	return s.Print(st, func(w io.Writer) {
		table := cli.Rows{W: w}
		table.Add("entries", "%d", st.Entries)
		table.Add("size", "%s, with the overhead of each entry", units.BytesSize(float64(st.Bytes)))
		table.Add("file", "%s, of which %s are in use",
			units.BytesSize(float64(st.FileBytes)), units.BytesSize(float64(st.UsedBytes)))
		table.Add("version", "%d", st.Version)
		register := "none: the store has no rollback protection"
		if st.Registered > 0 {
			register = fmt.Sprintf("version %d", st.Registered)
		}
		table.Add("register", "%s", register)
		table.Add("digest", "%s", st.Digest)
	})
}

func storeCheckCommand(s *cli.Streams) *cobra.Command {
	return new(storeFlags).newCommand(s, "check", "Check a store for corruption", `Reads and authenticates every page of a store.`,
		`  claviger store check data/orders.a --sim tour/world.json --machine laptop --image orders --name db`,
		func(ctx context.Context, m *persist.Map) error {
			start := time.Now()
			if err := m.Check(ctx); err != nil {
				return err
			}
			stats, err := m.Stats()
			if err != nil {
				return err
			}
			return s.Print(stats, func(w io.Writer) {
				fmt.Fprintf(w, "intact: %d entries, %s in %s\n", stats.Entries,
					units.BytesSize(float64(stats.Bytes)), time.Since(start).Round(time.Millisecond))
			})
		})
}

// exportedEntry is one line of 'store export'. A key or value is written as text if it is valid UTF-8, and otherwise in
// Base64.
type exportedEntry struct {
	Key         string  `json:"key,omitempty"`
	KeyBase64   string  `json:"key_base64,omitempty"`
	Value       *string `json:"value,omitempty"`
	ValueBase64 string  `json:"value_base64,omitempty"`
}

func entryOf(key, value []byte) exportedEntry {
	var e exportedEntry
	if utf8.Valid(key) {
		e.Key = string(key)
	} else {
		e.KeyBase64 = base64.StdEncoding.EncodeToString(key)
	}
	if utf8.Valid(value) {
		text := string(value)
		e.Value = &text
	} else {
		e.ValueBase64 = base64.StdEncoding.EncodeToString(value)
	}
	return e
}

func storeExportCommand(s *cli.Streams) *cobra.Command {
	var prefix string
	cmd := new(storeFlags).newCommand(s, "export", "Write the entries of a store as JSON",
		`Writes one line of JSON for each entry, in the order of the keys: {"key": …, "value": …} as text, or key_base64 and
value_base64 for binary data.`,
		`  claviger store export data/orders.a --sim tour/world.json --machine laptop --image orders --name db >orders.jsonl`,
		func(ctx context.Context, m *persist.Map) error {
			out := bufio.NewWriterSize(s.Out, 1<<16)
			lines := &cli.Streams{Out: out}
			err := m.View(ctx, func(tx *persist.Tx) error {
				for key, value := range tx.Prefix([]byte(prefix)) {
					if err := errors.Join(ctx.Err(), lines.PrintJSON(entryOf(key, value))); err != nil {
						return err
					}
				}
				return nil
			})
			return errors.Join(err, out.Flush())
		})
	cmd.Flags().StringVar(&prefix, "prefix", "", "only keys that begin with this `text`")
	return cmd
}
