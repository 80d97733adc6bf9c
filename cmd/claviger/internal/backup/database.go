package backup

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"strings"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/postgres"
	"github.com/claviger/claviger/internal/backup"
)

// isDatabase reports whether an argument names a database. It may have a password then, so no message shows it.
func isDatabase(arg string) bool {
	lower := strings.ToLower(arg)
	return strings.Contains(lower, "postgres://") || strings.Contains(lower, "postgresql://") || strings.Contains(lower, "password=") ||
		strings.HasPrefix(lower, "host=") || strings.HasPrefix(lower, "dbname=")
}

// restoreDatabase puts a backup into the database at a URL.
func restoreDatabase(ctx context.Context, s *cli.Streams, b *backup.Backup, file, to string, replace bool) error {
	switch {
	case b.Database == nil:
		return cli.Usagef("%s contains file-based stores: restore it into a directory. They are migrated when %s starts with a database", file, b.What())
	case !strings.HasPrefix(to, "postgres://") && !strings.HasPrefix(to, "postgresql://"):
		return cli.Usagef("%s is a database backup and must be restored into a database: %s", file, restoreLine(file, b.Manifest))
	case replace:
		return cli.Usagef("--replace is for directories: specify a new database, and keep the old one until you have checked the restore")
	}
	config := postgres.Config{URL: to, Schema: b.Database.Schema}
	if err := config.Check(); err != nil {
		return &cli.UsageError{Err: err}
	}
	if err := b.Check(ctx); err != nil {
		return err
	}
	table, err := postgres.Open(ctx, config)
	if err != nil {
		return fmt.Errorf("nothing was restored: %w", err)
	}
	defer table.Close()
	switch err := b.Fill(ctx, table, file); {
	case errors.Is(err, persist.ErrExists):
		return cli.Usagef("the database already contains stores of %s, so nothing was changed: specify a new database (%v)", kindOf(b.Manifest), err)
	case errors.Is(err, postgres.ErrUnknown):
		return fmt.Errorf("the restore either completed or changed nothing: %w; repeat the command, which refuses to run if the restore completed", err)
	case err != nil:
		return fmt.Errorf("nothing was restored: %w", err)
	}
	v := viewOf(file, b)
	v.Database = placeOf(to) + ", schema " + table.Schema()
	v.Next = []string{
		"Stop all processes that still use the old database. Start " + kindOf(b.Manifest) + " with this one. If anything has changed since the backup, nothing is served until " +
			deciders(b.Manifest) + " accept the loss:",
		"  " + b.AcceptCommand(file),
	}
	if err := s.Print(v, v.write); err != nil {
		return err
	}
	return v.complete()
}

func kindOf(m *backup.Manifest) string {
	if m.App == "" {
		return "function hosts"
	}
	return m.What()
}

// placeOf is the URL of a database without role, password and parameters.
func placeOf(text string) string {
	u, err := url.Parse(text)
	if err != nil || u.Host == "" || strings.Contains(u.Path+u.RawQuery+u.Fragment, "@") { // a password with a / or ? in it
		return "the database"
	}
	return u.Scheme + "://" + u.Host + u.Path
}
