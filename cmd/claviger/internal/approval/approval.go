package approval

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"github.com/claviger/claviger/cmd/claviger/internal/admin"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/claviger/internal/journal"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/remedy"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// HowToApprove is the last paragraph of the help of every command that signs a statement about a policy.
const HowToApprove = `

Without --key, the command only shows the statement and changes nothing. --key is your SSH key; passphrases, security
keys and ssh-agent (pass the .pub file) require ssh-keygen. The cluster applies the statement once enough approvers have
signed. To sign on another machine, write it to a file with --out.`

// signingKeyHelp is the help text of --key.
const signingKeyHelp = "`file` of your SSH key, to sign with; may be repeated"

// StepFlags holds the common flags of the commands that sign a statement about a policy.
type StepFlags struct {
	Cluster connect.Flags
	Keys    []string
	Out     string
	Expires string
	DryRun  bool
	Review  bool // a pending statement is only shown, because signing it requires its hash

	bringBack bool
}

// Register adds the cluster's flags, --key, --dry-run, --out and --expires.
func (f *StepFlags) Register(s *cli.Streams, flags *pflag.FlagSet) {
	f.RegisterSigning(s, flags)
	flags.StringVar(&f.Out, "out", "", OutHelp)
	flags.StringVar(&f.Expires, "expires", "", admin.ExpiresHelp)
}

// OutHelp is the help text of --out.
const OutHelp = "`file` for the text of the statement, to sign it elsewhere"

// RegisterSigning adds the cluster's flags, --key and --dry-run.
func (f *StepFlags) RegisterSigning(s *cli.Streams, flags *pflag.FlagSet) {
	f.Cluster.Register(s, flags)
	flags.StringArrayVar(&f.Keys, "key", nil, signingKeyHelp)
	flags.BoolVar(&f.DryRun, "dry-run", false, "change nothing, and use --key only to show the effects, such as who would lose access")
}

// RegisterBringBack adds --bring-back, for a command whose statement may restore something that was removed.
func (f *StepFlags) RegisterBringBack(flags *pflag.FlagSet) {
	flags.BoolVar(&f.bringBack, "bring-back", false, "go ahead although the change restores a build, approver, writer or setting that was removed")
}

// NewSession returns a session with the flags' cluster, keys and expiry.
func (f *StepFlags) NewSession() *admin.Session {
	session := admin.NewSession(f.Cluster.Streams, f.Cluster, f.Keys...)
	session.Expires = f.Expires
	session.BringBack = f.bringBack
	return session
}

// Signs reports whether the command has a key to sign with.
func (f *StepFlags) Signs() bool { return len(f.Keys) > 0 }

// Holders fetches the holders of a policy's keys. It signs the read request with the first --key.
func (f *StepFlags) Holders(ctx context.Context, which string) ([]api.PolicyHolder, error) {
	return f.NewSession().Holders(ctx, which)
}

// Run plans a change. Then it saves and approves the plan, as far as the flags ask for that, and prints it.
func (f *StepFlags) Run(ctx context.Context, change admin.Change) error {
	// --out must not overwrite a key or a journal.
	if err := files.Keeps(f.Out, slices.Concat(f.Keys, journal.Paths(f.Keys...))); err != nil {
		return err
	}
	session := f.NewSession()
	p, err := session.Plan(ctx, change)
	if err != nil {
		return err
	}
	if f.Out != "" && p.State != admin.Unchanged {
		if err := files.Replace(f.Out, p.Text); err != nil {
			return err
		}
	}
	if f.Signs() && !f.DryRun {
		p, err = session.Approve(ctx, p)
		if err != nil {
			return err
		}
	}
	return f.printPlan(p)
}

// submission is the output of a command that signs a statement.
type submission struct {
	*admin.Plan
	Done bool   `json:"done"`
	File string `json:"file,omitempty"`
	Next string `json:"next"`
}

func (f *StepFlags) printPlan(p *admin.Plan) error {
	for _, warning := range p.Warnings.TextsBeyond(p.Says) {
		f.Cluster.Streams.Notice("warning: " + warning)
	}
	sub := &submission{Plan: p, Done: p.IsDone(), File: f.Out}
	onlyShown := !sub.Done && sub.File == ""
	switch {
	case !p.GivesUp.IsZero() && !f.DryRun:
		sub.File = ""
		sub.Next = "The policy is unchanged. Your journal now says that you have given up this removal."
	case p.State == admin.Unchanged:
		sub.File = ""
		sub.Next = "There is nothing to change, so nothing was signed or written."
	case onlyShown && f.Review:
		sub.Next = fmt.Sprintf("Nothing was signed, so nothing has changed. To sign, repeat the command with --proposal %s and --key.", sub.Statement)
		if f.DryRun {
			sub.Next += " Leave out --dry-run."
		}
	case onlyShown && f.DryRun && f.Signs():
		sub.Next = "Nothing was signed, so nothing has changed. To sign, repeat the command without --dry-run."
	case onlyShown && f.DryRun:
		sub.Next = "Nothing was signed, so nothing has changed. To sign, repeat the command with --key and without --dry-run."
	default:
		sub.Next = sub.nextAction(connect.ApproverOfDev(&f.Cluster, sub.Name), f.Cluster.SameCluster())
	}
	// The printed commands lack the flag, so that nobody signs a return by pasting one.
	if !sub.Done && p.NeedsBringBack() {
		sub.Next = "This restores something that was removed, so each signer must add --bring-back.\n" + sub.Next
	}
	return f.Cluster.Streams.Print(sub, func(w io.Writer) {
		WritePlan(w, p)
		fmt.Fprintf(w, "\n%s\n", sub.Next)
	})
}

// WritePlan prints what a statement says, who has signed it, and what it ends.
func WritePlan(w io.Writer, p *admin.Plan) {
	table := cli.Rows{W: w}
	table.Add("policy", "%s %s", p.Name, p.Policy)
	if p.State != admin.Unchanged {
		table.Add("statement", "%s, %s", p.Kind, p.Statement)
	}
	WriteIndented(table, "says", p.Says)
	for _, key := range p.Signed {
		table.Add("signed by", "%s", key)
	}
	for _, ending := range p.Ends {
		WriteIndented(table, "ends", ending.Describe())
	}
}

// WriteIndented is like Rows.List, but keeps the indentation of the lines.
func WriteIndented(table cli.Rows, name string, lines []string) {
	for _, line := range lines {
		table.Add(name, "%s", line)
		name = ""
	}
}

// nextAction tells the user what has happened and what to do next. key is the value to suggest for --key, and
// sameCluster has the flags that select the cluster.
func (v *submission) nextAction(key, sameCluster string) string {
	switch {
	case v.Done && v.Kind == string(govern.Create):
		text := "The policy exists. Keys are bound to it by the constraint POLICY:" + v.Policy
		if v.Unconfirmed {
			text += "\n\n" + ConfirmationAdvice(v.Plan, key, sameCluster)
		}
		return text
	case v.Done && v.Kind == string(govern.Reject) && v.RejectedStillWaits():
		return "Your rejection is recorded. The proposal is STILL WAITING, because enough other approvers can sign it."
	case v.Done && v.Kind == string(govern.Reject):
		return "The proposal has been discarded, and the policy is unchanged."
	case v.Done:
		return "The change has been applied."
	case len(v.Signed) > 0 && v.Parsed.AcceptsMany():
		return fmt.Sprintf("Approvals still needed: %d. The other approvers run the same command with the same backup and their --key.", v.Missing)
	case len(v.Signed) > 0:
		return fmt.Sprintf("Approvals still needed: %d. To approve: claviger policy approve %s --proposal %s%s --key %s",
			v.Missing, v.Reference, v.Statement, sameCluster, key)
	case v.File != "":
		file := remedy.Path(v.File)
		backupFlag := ""
		if v.Parsed.AcceptsMany() {
			backupFlag = " --accept-all BACKUP"
		}
		signCommand := fmt.Sprintf("ssh-keygen -Y sign -n %s -f KEY %s", govern.Namespace, file)
		submitCommand := fmt.Sprintf("claviger policy submit %s %s.sig --journal KEY.journal", file, file) + backupFlag + sameCluster
		return "Nothing was signed, so nothing has changed. Sign the file with\n  " + signCommand + "\nand send it with\n  " + submitCommand
	}
	// If key is only the placeholder "…", the sentence ends after "--key".
	return strings.TrimSuffix("Nothing was signed, so nothing has changed. To sign, repeat the command with --key "+key, " …") + "."
}

// ConfirmationAdvice tells the creator of a closed policy how to make it usable.
func ConfirmationAdvice(p *admin.Plan, key, sameCluster string) string {
	return fmt.Sprintf("It is closed, because the cluster cannot tell it from a policy that a recovery has lost. Each approver runs:\n"+
		"  claviger repair %s%s --key %s", p.Reference, sameCluster, key)
}
