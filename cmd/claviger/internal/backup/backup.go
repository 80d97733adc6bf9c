// Package backup implements 'claviger backup', which creates, checks and restores backups of running apps and function
// hosts.
package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/claviger/internal/registers"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/backup"
	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/internal/platform/addressbook"
	"github.com/claviger/claviger/internal/redact"
	"github.com/claviger/claviger/internal/remedy"
)

// Command returns the command group 'claviger backup'.
func Command(s *cli.Streams) *cobra.Command {
	return cli.Group("backup", "Back up a running app or function host, and restore it", createCommand(s), checkCommand(s), restoreCommand(s))
}

// report describes a backup. It is the result of all three commands.
type report struct {
	File        string             `json:"file"`
	Of          string             `json:"of"`
	Constraint  string             `json:"constraint"`
	Moment      time.Time          `json:"moment"`
	Stores      int                `json:"stores"`
	Bytes       int64              `json:"bytes"`
	LeftOut     []backup.Left      `json:"left_out,omitempty"`
	Others      []string           `json:"of_other_apps,omitempty"` // stores in the database that are named like the app's, but are not its own
	Signed      *bool              `json:"signed,omitempty"`        // the enclave's signature is valid; absent if no cluster was asked
	Changed     []registers.Behind `json:"changed,omitempty"`       // the stores that differ from their rollback registers
	Doubt       string             `json:"doubt,omitempty"`         // why the backup may be outdated, or some of its data unreadable
	Recovered   bool               `json:"recovered,omitempty"`     // the cluster has been recovered, so Changed may be incomplete
	Unconfirmed bool               `json:"unconfirmed,omitempty"`   // the recovery lost entries, and the registers are not confirmed yet
	Directory   string             `json:"directory,omitempty"`     // the directory that the backup was restored to
	Database    string             `json:"database,omitempty"`      // the database that it was restored to, without role and password
	Node        string             `json:"node,omitempty"`          // the function host that it was restored to
	Next        []string           `json:"next"`                    // advice on what to do next

	sharedRegister bool // one rollback register covers all projects
}

func newReport(file string, b *backup.Backup) *report {
	v := &report{File: file, Of: b.What(), Constraint: b.Constraint, Moment: b.Moment, LeftOut: b.Left}
	v.Stores, v.Bytes = b.Size()
	if b.Database != nil {
		v.Others = b.Database.Others
		v.sharedRegister = b.App == "" // a backup without an app's name is that of a function host
	}
	return v
}

func (v *report) printText(w io.Writer) {
	rows := cli.Rows{W: w}
	rows.Add("backup", "%s", v.File)
	rows.Add("of", "%s, %s", v.Of, v.Constraint)
	rows.Add("moment", "%s", v.Moment.Format(time.RFC3339))
	rows.Add("stores", "%d, intact, %d bytes", v.Stores, v.Bytes)
	for _, l := range v.LeftOut {
		rows.Add("LEFT OUT", "%s: %s", l.Name, l.Reason)
	}
	for _, name := range v.Others {
		rows.Add("not copied", "%s: it belongs to another app, or to another build", name)
	}
	if v.Signed != nil {
		rows.Add("signature", "by the enclave, which has read every page")
		rows.Add("changed since", "%s", v.describeChanges())
	}
	if to := cmp.Or(v.Directory, v.Database, v.Node); to != "" {
		rows.Add("restored to", "%s", to)
	}
	fmt.Fprintln(w)
	for _, line := range v.Next {
		fmt.Fprintln(w, cli.OneLine(line))
	}
}

// checkComplete returns an error if stores are missing from the backup, or if there is a doubt about it.
func (v *report) checkComplete() error {
	if len(v.LeftOut) > 0 {
		return fmt.Errorf("%s can be restored, but %d stores are not in it", v.File, len(v.LeftOut))
	}
	if v.Doubt != "" {
		return fmt.Errorf("%s: %s", v.File, v.Doubt)
	}
	return nil
}

func createCommand(s *cli.Streams) *cobra.Command {
	var url string
	var node nodeFlags
	cmd := &cobra.Command{
		Use: "create DIR FILE", Short: "Write all stores of a running app or function host into one file",
		Long: `Requests a backup from the running process whose data directory is DIR (the setting data of a function host, or
CLAVIGER_DATA of an app). Run it on the same machine. The process keeps serving, and copies all stores at a single point in
time. The backup is encrypted like the stores and signed by the enclave. The command verifies it before it creates FILE.

With --node, the command uses a function host's management API, and DIR is your cluster folder. It verifies with the cluster
that the enclave has signed the backup for this request. The management key needs the role backup or admin.

If several hosts or instances share a database, a backup from any one of them contains all their stores.

Damaged, hidden or outdated stores are skipped. The exit code is then 1, but the other stores can be restored.`,
		Example: `  claviger backup create data /backups/2026-12-24.backup
  claviger backup create data /backups/2026-12-24.backup --url http://127.0.0.1:17402
  claviger backup create production 2026-12-24.backup --node fn-a.example`,
		Args: cobra.ExactArgs(2),
		RunE: func(cmd *cobra.Command, args []string) error {
			host, err := node.openHost(cmd, s, args[0], "url")
			if err != nil {
				return err
			}
			return createBackup(cmd.Context(), s, args[0], args[1], url, host)
		},
	}
	cmd.Flags().StringVar(&url, "url", "", "`URL` of the function host's listen.admin, or of the app, if you reach it at another address, as in a container")
	node.registerFlags(cmd)
	return cmd
}

// checkCreateArguments rejects unusable arguments of 'backup create' before any data is transferred.
func checkCreateArguments(dir, file, url string) error {
	if isDatabase(dir) || isDatabase(file) || isDatabase(url) {
		return cli.Usagef("specify the data directory of a running host or instance, not the database: its enclave reads the database")
	}
	info, err := os.Stat(file)
	isSpecialFile := err == nil && !info.IsDir() && !info.Mode().IsRegular()
	if file == "-" || isSpecialFile {
		return cli.Usagef("a backup cannot be written to a pipe, because it is read back for verification: write a new file and upload that")
	}
	if err == nil && info.IsDir() {
		return cli.Usagef("%s is a directory: specify the data directory first, then a new file for the backup", file)
	}
	if _, err := os.Lstat(file); err == nil {
		return cli.Usagef("%s exists: specify a new file", file)
	}
	if url != "" && !isHTTPURL(url) {
		return cli.Usagef("--url %s: use the form http://127.0.0.1:17402", redact.URL(url))
	}
	return nil
}

// isHTTPURL reports whether text is an http or https URL with a host.
func isHTTPURL(text string) bool {
	u, err := redact.Parse(text)
	return err == nil && u.Host != "" && (u.Scheme == "http" || u.Scheme == "https")
}

// createBackup requests a backup from the managed host or, if that is nil, from the local process whose data directory is dir.
// It creates the backup's file only after it has verified the contents.
func createBackup(ctx context.Context, s *cli.Streams, dir, file, url string, host *managedHost) error {
	if err := checkCreateArguments(dir, file, url); err != nil {
		return err
	}
	names, err := storesIn(dir)
	if err != nil {
		return err
	}

	draft, err := durable.Begin(file, 0o600)
	if errors.Is(err, fs.ErrNotExist) {
		return cli.Usagef("%s: there is no directory %s", file, filepath.Dir(file))
	}
	if err != nil {
		return err
	}
	defer draft.Drop()
	var reply hostReply
	if host != nil {
		reply, err = host.fetchBackup(ctx, draft)
	} else {
		err = backup.Fetch(ctx, dir, url, backup.Request{Stores: names}, draft)
	}
	if errors.Is(err, backup.ErrNotRunning) {
		return fmt.Errorf(
			"%w\n%s is not backed up. If nothing runs there, copy the whole directory. If it runs in a container, name its address with --url", err, dir)
	}
	if err != nil {
		return fmt.Errorf("no backup was created: %w", err)
	}

	b, err := backup.Scan(draft.Name())
	if err != nil {
		return fmt.Errorf("no backup was created: %w", err)
	}
	defer b.Close()
	if err := b.Check(ctx); err != nil {
		return fmt.Errorf("no backup was created: %w", err)
	}
	v := newReport(file, b)
	v.Next = []string{"To restore it: " + restoreCommandLine(file, b.Manifest)}
	if host != nil {
		if err := host.verifyNewBackup(ctx, b, reply, v); err != nil {
			return fmt.Errorf("no backup was created: %w", err)
		}
		// Only a backup of files can be restored through a host. That of a database is restored to a database URL.
		if b.Database == nil {
			v.Next[0] += " --node NEW-HOST"
		}
	}

	if err := draft.Create(); err != nil {
		return err
	}
	if err := s.Print(v, v.printText); err != nil {
		return err
	}
	return v.checkComplete()
}

// restoreCommandLine returns the command line that restores a backup.
func restoreCommandLine(file string, m *backup.Manifest) string {
	if m.Database != nil {
		return "claviger backup restore " + remedy.Path(file) + " postgres://ROLE@HOST/DATABASE"
	}
	return "claviger backup restore " + remedy.Path(file) + " DIR"
}

// storesIn returns the names of the stores whose files are in a directory.
func storesIn(dir string) (names []string, err error) {
	entries, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, cli.Usagef("%s does not exist: specify the data directory of an app or a function host", dir)
	}
	for _, e := range entries {
		if name, ok := strings.CutSuffix(e.Name(), ".a"); ok { // a store consists of the files NAME.a and NAME.b
			names = append(names, name)
		}
	}
	return names, err
}

func checkCommand(s *cli.Streams) *cobra.Command {
	var f connect.Flags
	cmd := &cobra.Command{
		Use: "check FILE", Short: "Verify the integrity of a backup",
		Long: `Reads the whole backup and compares it with the hashes in its manifest. With a cluster, the command also verifies the
enclave's signature and reports how many stores have changed since. The enclave signs only data that it could decrypt,
so this check needs no key. The exit code is 1 if the backup needs a disabled or retired key version.`,
		Example: "  claviger backup check 2026-12-24.backup --cluster cluster.json",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			ctx := cmd.Context()
			if isDatabase(args[0]) {
				return cli.Usagef("specify a backup file, not a database")
			}
			hasCluster := f.Named()
			if !hasCluster {
				if err := cli.Unused(cmd, "without --cluster: no cluster is asked", "endpoint", "min-epoch"); err != nil {
					return err
				}
			}

			b, err := backup.Scan(args[0])
			if err != nil {
				return err
			}
			defer b.Close()
			if err := b.Check(ctx); err != nil {
				return err
			}
			v := newReport(args[0], b)
			v.Next = []string{"The signature was not verified: specify the cluster with --cluster"}
			if hasCluster {
				if err := b.Load(); err != nil {
					return err
				}
				registers.AllowForStores(cmd, &f, b.Manifest)
				err := f.WithCompliantMember(ctx, func(ctx context.Context, c *connect.View) error {
					return v.compareWithCluster(ctx, c, b.Manifest)
				})
				if err != nil {
					return err
				}
				v.Next = v.restoreAdvice()
			}
			if err := s.Print(v, v.printText); err != nil {
				return err
			}
			return v.checkComplete()
		},
	}
	f.Register(s, cmd.Flags())
	return cmd
}

func restoreCommand(s *cli.Streams) *cobra.Command {
	var replace bool
	var node nodeFlags
	cmd := &cobra.Command{
		Use: "restore FILE DIR|URL", Short: "Restore a backup into a directory or a database",
		Long: `Verifies the backup and restores its files into DIR, which must be empty or new. A process never starts with a partial
restore. --replace renames an existing directory and keeps it. Run the command as the user that the process runs as.

With --node, the command uploads the files to a function host that has no projects, and DIR is your cluster folder. The
host uses them at its next start. The backup is first unpacked in the temporary directory.

A database backup is restored into the PostgreSQL database at URL in a single transaction. That database must not
contain any of the backup's stores. Connect with the role that the hosts use, and put its password in PGPASSWORD or
~/.pgpass, because other users of the machine can read command arguments.

Stores that have changed since the backup stay closed until the loss is approved. The output shows the command for that.`,
		Example: `  claviger backup restore 2026-12-24.backup data
  claviger backup restore 2026-12-24.backup production --node fn-b.example
  claviger backup restore 2026-12-24.backup 'postgres://claviger@db.example/claviger?sslmode=verify-full'`,
		Args: cobra.ExactArgs(2),
		RunE: func(cmd *cobra.Command, args []string) error {
			ctx := cmd.Context()
			if isDatabase(args[0]) {
				return cli.Usagef("specify the backup file first, then the database")
			}
			b, err := backup.Scan(args[0])
			if err != nil {
				return err
			}
			defer b.Close()

			host, err := node.openHost(cmd, s, args[1], "replace")
			if err != nil {
				return err
			}
			if host != nil {
				v := newReport(args[0], b)
				if err := host.restoreBackup(ctx, b, v); err != nil {
					return err
				}
				return errors.Join(s.Print(v, v.printText), v.checkComplete())
			}
			if b.Database != nil || isDatabase(args[1]) {
				return restoreDatabase(ctx, s, b, args[0], args[1], replace)
			}
			return restoreLocally(ctx, s, b, args[0], args[1], replace)
		},
	}
	cmd.Flags().BoolVar(&replace, "replace", false, "replace an existing directory, and keep it under another name")
	node.registerFlags(cmd)
	return cmd
}

// restoreLocally verifies a backup, restores it into dir, and prints the result, which names the backup's file.
func restoreLocally(ctx context.Context, s *cli.Streams, b *backup.Backup, file, dir string, replace bool) error {
	if err := b.Check(ctx); err != nil {
		return err
	}
	dir = filepath.Clean(dir)
	if dir == "-" {
		return durable.ErrDash
	}
	for _, leftover := range sweepRestores(filepath.Dir(dir)) {
		fmt.Fprintf(s.Err, "%s belongs to another restore. If that was interrupted, delete it.\n", cli.OneLine(leftover))
	}
	old, err := restoreDirectory(ctx, b, dir, replace)
	if err != nil {
		return err
	}

	v := newReport(file, b)
	v.Directory = dir
	v.Next = nextSteps(b.Manifest, dir)
	if old != "" {
		v.Next = append(v.Next, "The previous content of "+dir+" is in "+old+".")
	}
	if err := s.Print(v, v.printText); err != nil {
		return err
	}
	return v.checkComplete()
}

// dirState is the state of the directory that a backup is to be restored into.
type dirState int

const (
	dirMissing dirState = iota
	dirEmpty
	dirReplaceable // it contains data, and may be renamed to make way for the backup
)

// inspectTarget returns the state of dir. If dir contains data, it returns an error unless replace is set, the
// directory can be renamed, and no process uses it.
func inspectTarget(ctx context.Context, dir string, replace bool) (dirState, error) {
	entries, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return dirMissing, nil
	}
	if err != nil {
		return 0, err
	}
	hasData := slices.ContainsFunc(entries, func(e fs.DirEntry) bool { return !isMachineEntry(e) })
	if !hasData {
		return dirEmpty, nil
	}
	if files.IsMountPoint(dir) {
		return 0, cli.Usagef(
			"%s is not empty, and is a mount point, which --replace cannot rename: stop the process, move its files to another disk, and restore without --replace",
			dir)
	}
	if !replace {
		return 0, cli.Usagef("%s is not empty: specify a new directory, or use --replace to rename the existing one", dir)
	}

	inUse := cli.Usagef("a process has the stores in %s open: stop it first", dir)
	if backup.Running(ctx, dir) { // the locks below would miss a running process that has no store open
		return 0, inUse
	}
	names, err := storesIn(dir)
	if err != nil {
		return 0, err
	}
	// Take and release each store's lock, only to find out whether another process holds it.
	for _, name := range names {
		unlock, err := persist.Dir(dir).Lock(name + ".lock")
		if errors.Is(err, persist.ErrLocked) {
			return 0, inUse
		}
		if err != nil {
			return 0, err
		}
		if err := unlock(); err != nil {
			return 0, err
		}
	}
	return dirReplaceable, nil
}

// isMachineEntry reports whether a directory entry belongs to the machine rather than to the stored data. A restore
// leaves such entries alone.
func isMachineEntry(e fs.DirEntry) bool {
	return (e.IsDir() && e.Name() == "lost+found") || e.Name() == addressbook.MembersFile
}

// copyMembersFile copies the cached addresses of the cluster's members into the directory that replaces the old one.
// The process may need them, because the cluster file may list only nodes that no longer exist.
func copyMembersFile(from, to string) error {
	raw, err := durable.Read(filepath.Join(from, addressbook.MembersFile), addressbook.MaxFile)
	if err != nil {
		return nil // the process could not have read the file either
	}
	return durable.Replace(filepath.Join(to, addressbook.MembersFile), raw, 0o644)
}

// restoringPrefix is the name prefix of the temporary directory into which a restore unpacks a backup.
const restoringPrefix = ".restoring-"

// sweepRestores removes the temporary directories that interrupted restores have left in parent. It returns the ones
// that remain, because they may still be in use or could not be removed.
func sweepRestores(parent string) (remaining []string) {
	entries, _ := os.ReadDir(parent) // the restore itself reports an unreadable directory
	for _, e := range entries {
		suffix, hasPrefix := strings.CutPrefix(e.Name(), restoringPrefix)
		_, err := strconv.ParseUint(suffix, 10, 64)
		if !hasPrefix || err != nil || !e.IsDir() {
			continue
		}
		name := filepath.Join(parent, e.Name())
		info, err := e.Info()
		abandoned := err == nil && time.Since(info.ModTime()) >= durable.Abandoned
		if !abandoned {
			remaining = append(remaining, name)
		} else if err := os.RemoveAll(name); err != nil {
			remaining = append(remaining, name)
		}
	}
	return remaining
}

// restoreDirectory restores a backup into dir. A dir with data stays in place until the backup is completely
// unpacked, and is then renamed. The result old is its new name, or "" if there was no data to keep.
func restoreDirectory(ctx context.Context, b *backup.Backup, dir string, replace bool) (old string, err error) {
	if target, err := filepath.EvalSymlinks(dir); err == nil { // replace the target of a symbolic link, not the link
		dir = target
	}
	state, err := inspectTarget(ctx, dir, replace)
	if err != nil {
		return "", err
	}
	if state == dirEmpty { // keep the directory: it may be a mount point, or be owned by a service's user
		return "", unpackInto(ctx, b, dir)
	}

	if base := filepath.Base(dir); base == "." || base == ".." {
		return "", cli.Usagef("you are in the directory that would be replaced: run the command from another directory")
	}
	if err := durable.MkdirAll(filepath.Dir(dir), 0o700); err != nil {
		return "", err
	}
	work, err := os.MkdirTemp(filepath.Dir(dir), restoringPrefix+"*")
	if err != nil {
		return "", fmt.Errorf("creating or replacing %s requires write permission on its parent; restore into an existing empty directory instead: %w",
			dir, err)
	}
	defer os.RemoveAll(work)
	if err := unpackInto(ctx, b, work); err != nil {
		return "", err
	}

	if state == dirReplaceable {
		if _, err := inspectTarget(ctx, dir, replace); err != nil { // check again, because a process may have started meanwhile
			return "", err
		}
		if err := copyMembersFile(dir, work); err != nil {
			return "", err
		}
		old = dir + ".before-" + time.Now().UTC().Format("20060102T150405Z")
		if err := durable.Rename(dir, old); err != nil {
			return "", err
		}
	}
	if err := durable.Rename(work, dir); err != nil {
		if old != "" {
			err = errors.Join(err, os.Rename(old, dir))
		}
		return "", err
	}
	return old, nil
}

// unpackInto unpacks a backup into an empty directory. If it fails, it removes what it has written.
func unpackInto(ctx context.Context, b *backup.Backup, dir string) (err error) {
	// Until the end, the list of stores contains only a marker, which keeps a process from starting with a partial restore.
	list := filepath.Join(dir, backup.ListName)
	if err := durable.Create(list, []byte(backup.Unfinished), 0o644); err != nil {
		return err // no cleanup, because the files may belong to a concurrent restore
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, removeRestored(dir))
		}
	}()
	if err := b.Restore(ctx, dir); err != nil {
		return err
	}
	draft, err := durable.Begin(list, 0o644)
	if err != nil {
		return err
	}
	defer draft.Drop()
	if err := b.Encode(draft); err != nil {
		return err
	}
	return draft.Replace()
}

// removeRestored removes everything in dir, except the entries that belong to the machine.
func removeRestored(dir string) error {
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		if !isMachineEntry(e) {
			err = errors.Join(err, os.RemoveAll(filepath.Join(dir, e.Name())))
		}
	}
	return err
}

// nextSteps returns the instructions that follow a restore into dir.
func nextSteps(m *backup.Manifest, dir string) []string {
	return []string{
		"Start " + m.What() + " with its data in " + dir + ". If anything has changed since the backup, it waits until " +
			whoApproves(m) + " accept the loss:",
		"  " + m.AcceptCommand(filepath.Join(dir, backup.ListName)),
	}
}

// whoApproves names the people who must approve the loss of the changes that were made after a backup.
func whoApproves(m *backup.Manifest) string {
	if strings.HasPrefix(m.Constraint, "POLICY:") {
		return "the approvers of the policy"
	}
	return "the cluster's operators"
}
