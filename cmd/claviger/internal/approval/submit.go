package approval

import (
	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/admin"
	"github.com/claviger/claviger/cmd/claviger/internal/gate"
	"github.com/claviger/claviger/cmd/claviger/internal/registers"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/backup"
	"github.com/claviger/claviger/kds/govern"
)

// ReadBackup reads the manifest of a backup, and extends the default timeout for the number of its stores.
func (f *StepFlags) ReadBackup(cmd *cobra.Command, file string) (*backup.Manifest, error) {
	m, err := backup.ReadManifest(file)
	if err != nil {
		return nil, err
	}
	registers.AllowForStores(cmd, &f.Cluster, m)
	return m, nil
}

// newSubmission returns the session that submits a statement which was signed elsewhere, and the statement's description.
// backupFile is the value of --accept-all.
func (f *StepFlags) newSubmission(cmd *cobra.Command, st *govern.Statement, backupFile string) (*admin.Session, []string, error) {
	switch {
	case !st.AcceptsMany() && backupFile == "":
		return f.NewSession(), gate.ExplainStep(st, nil), nil
	case !st.AcceptsMany():
		return nil, nil, cli.Usagef("--accept-all is for a statement that accepts a backup, and this one does not")
	case backupFile == "":
		return nil, nil, cli.Usagef("the statement accepts a backup: specify the same one with --accept-all")
	}
	m, err := f.ReadBackup(cmd, backupFile)
	if err != nil {
		return nil, nil, err
	}
	session := f.NewSession()
	says, err := session.LoadBackup(cmd.Context(), st, backupFile, m)
	return session, says, err
}

// SubmitSigned submits a statement with signatures that were made elsewhere, and prints the result.
func (f *StepFlags) SubmitSigned(cmd *cobra.Command, st *govern.Statement, signatures [][]byte, backupFile string, journals []string) error {
	session, says, err := f.newSubmission(cmd, st, backupFile)
	if err != nil {
		return err
	}
	p, err := admin.PlanOf(st, says)
	if err != nil {
		return err
	}
	session.Journals = journals
	p, err = session.Submit(cmd.Context(), p, signatures)
	if err != nil {
		return err
	}
	return f.printPlan(p)
}
