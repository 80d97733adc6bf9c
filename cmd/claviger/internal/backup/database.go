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

// isDatabase reports whether an argument looks like a PostgreSQL URL or connection string. Such an argument may contain
// a password, so messages must not quote it.
func isDatabase(arg string) bool {
	lower := strings.ToLower(arg)
	isURL := strings.Contains(lower, "postgres://") || strings.Contains(lower, "postgresql://")
	isKeyValue := strings.Contains(lower, "password=") || strings.HasPrefix(lower, "host=") || strings.HasPrefix(lower, "dbname=")
	return isURL || isKeyValue
}

// restoreDatabase verifies a backup, restores it into the database at dbURL, and prints the result, which names the
// backup's file.
func restoreDatabase(ctx context.Context, s *cli.Streams, b *backup.Backup, file, dbURL string, replace bool) error {
	switch {
	case b.Database == nil:
		return cli.Usagef("%s contains file-based stores: restore it into a directory. They are migrated when %s starts with a database", file, b.What())
	case !strings.HasPrefix(dbURL, "postgres://") && !strings.HasPrefix(dbURL, "postgresql://"):
		return cli.Usagef("%s is a database backup and must be restored into a database: %s", file, restoreCommandLine(file, b.Manifest))
	case replace:
		return cli.Usagef("--replace is for directories: specify a new database, and keep the old one until you have checked the restore")
	}
	config := postgres.Config{URL: dbURL, Schema: b.Database.Schema, AnyFileUnsafe: true} // the URL is the user's own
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
	err = b.Fill(ctx, table, file)
	switch {
	case errors.Is(err, persist.ErrExists):
		return cli.Usagef("the database already contains stores of %s, so nothing was changed: specify a new database (%v)", describeOwner(b.Manifest), err)
	case errors.Is(err, postgres.ErrUnknown):
		return fmt.Errorf("the restore either completed or changed nothing: %w; repeat the command, which refuses to run if the restore completed", err)
	case err != nil:
		return fmt.Errorf("nothing was restored: %w", err)
	}

	v := newReport(file, b)
	v.Database = redactDatabaseURL(dbURL) + ", schema " + table.Schema()
	v.Next = []string{
		"Stop all processes that still use the old database. Start " + describeOwner(b.Manifest) +
			" with this one. If anything has changed since the backup, nothing is served until " + whoApproves(b.Manifest) + " accept the loss:",
		"  " + b.AcceptCommand(file),
	}
	if err := s.Print(v, v.printText); err != nil {
		return err
	}
	return v.checkComplete()
}

// describeOwner names the processes that own the stores in a database backup.
func describeOwner(m *backup.Manifest) string {
	if m.App == "" {
		return "function hosts"
	}
	return m.What()
}

// redactDatabaseURL returns a database URL without its role, password and parameters, for use in the output.
func redactDatabaseURL(text string) string {
	u, err := url.Parse(text)
	// An @ after the host means that the password contains a /, ? or #, and that a part of it was parsed as the host.
	if err != nil || u.Host == "" || strings.Contains(u.Path+u.RawQuery+u.Fragment, "@") {
		return "the database"
	}
	return u.Scheme + "://" + u.Host + u.Path
}
