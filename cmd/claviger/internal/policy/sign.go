package policy

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/hiddeco/sshsig"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"golang.org/x/crypto/ssh"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/claviger/internal/journal"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/remedy"
	"github.com/claviger/claviger/internal/sim/simworld"
	"github.com/claviger/claviger/internal/textfile"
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
	cluster  connect.Flags
	keys     []string
	out      string
	expires  string
	dryRun   bool
	review   bool     // a pending statement is only shown, because signing it requires its hash
	journals []string // journals to write in addition to those of the keys
	states   []byte   // sent along with a statement that accepts a backup: see api.EncodeStates
}

// Register adds the cluster's flags, --key, --out and --expires.
func (f *StepFlags) Register(s *cli.Streams, flags *pflag.FlagSet) {
	f.cluster.Register(s, flags)
	flags.StringArrayVar(&f.keys, "key", nil, signingKeyHelp)
	flags.StringVar(&f.out, "out", "", "`file` for the text of the statement, to sign it elsewhere")
	flags.StringVar(&f.expires, "expires", "", ExpiresHelp)
}

// submission is a statement about a policy that is being signed and submitted. It is also the output of the command.
type submission struct {
	Policy    string   `json:"policy,omitempty"` // its id
	Name      string   `json:"name"`
	Kind      string   `json:"kind"`
	Statement string   `json:"statement"` // its hash
	Says      []string `json:"says"`
	Ends      []Ending `json:"ends,omitempty"`   // the waiting proposals that end, at the latest when this statement is applied
	Signed    []string `json:"signed,omitempty"` // fingerprints of the keys that have signed with this command
	Done      bool     `json:"done"`
	Missing   uint64   `json:"missing,omitempty"` // the number of signatures still needed
	File      string   `json:"file,omitempty"`
	Next      string   `json:"next"`

	text        []byte
	reference   string // how to name the policy in a command: by its name, or by its id if another policy has that name
	parsed      *govern.Statement
	unconfirmed bool // the statement has created a policy that awaits a confirmation
	backup      bool // the statement accepts a whole backup: see govern.Statement.AcceptsMany
}

// defaultValidity is how long a statement stays valid without --expires.
const defaultValidity = 14 * 24 * time.Hour

// expiryDay returns the last day on which a new statement is valid, as YYYY-MM-DD.
func (f *StepFlags) expiryDay() (string, error) {
	day, err := LastDay(f.cluster.Now(), f.expires)
	return day.Format(time.DateOnly), err
}

// ExpiresHelp is the help text of --expires.
const ExpiresHelp = "last `day` on which the statement is valid, such as 2027-01-15; default in two weeks"

// LastDay parses the value of --expires. If it is empty, the result is two weeks after now.
func LastDay(now time.Time, expires string) (time.Time, error) {
	if expires == "" {
		return now.Add(defaultValidity).UTC(), nil
	}
	day, err := time.Parse(time.DateOnly, expires)
	// day is midnight at the start of the day, so today is up to 24 hours in the past.
	if err != nil || day.Before(now.Add(-24*time.Hour)) || day.After(now.Add(govern.MaxOpen)) {
		return time.Time{}, cli.Usagef("--expires %q: use a date within the next %d days, such as 2027-01-15", expires, int(govern.MaxOpen.Hours()/24))
	}
	return day, nil
}

// Following returns a new statement of the given kind that follows the latest statement in the policy's history.
func (f *StepFlags) Following(kind govern.Kind, p *api.Policy) (*govern.Statement, error) {
	day, err := f.expiryDay()
	st := &govern.Statement{
		Claviger: govern.Label,
		Kind:     kind,
		Cluster:  p.ClusterID,
		Epoch:    p.Epoch,
		Policy:   p.ID,
		After:    p.Last,
		Expires:  day,
	}
	return st, err
}

// Run connects to the cluster, and calls draft to obtain a statement and its description. It checks the statement against the
// journals, which record what the keys have signed, and against the workloads that need the policy's keys. Then it shows,
// saves, signs and submits the statement, as far as the flags ask for that.
func (f *StepFlags) Run(cmd *cobra.Command, s *cli.Streams, draft func(context.Context, *connect.View) (*govern.Statement, []string, error)) error {
	// --out must not overwrite a key or a journal.
	if err := files.Keeps(f.out, slices.Concat(f.keys, journal.Paths(f.keys...))); err != nil {
		return err
	}

	var st *govern.Statement
	var says []string
	var ends []Ending
	err := f.cluster.Believe(cmd.Context(), func(ctx context.Context, v *connect.View) (err error) {
		st, says, err = draft(ctx, v)
		if err != nil {
			return connect.Unreached(err)
		}
		if err := f.checkJournal(ctx, s, v, st); err != nil {
			return err
		}
		if !f.Signs() || f.dryRun { // otherwise submitAndPrint checks, once the signers are known
			ends, err = checkWaiting(ctx, s, v, st, nil)
			if err != nil {
				return err
			}
		}
		effects, err := effectsOnHolders(ctx, v, st)
		says = append(says, effects...)
		return connect.Unreached(err)
	})
	if err != nil {
		return err
	}
	if err := f.checkFunctionKeys(cmd.Context(), s, st); err != nil {
		return err
	}

	text, err := st.Marshal()
	if err != nil {
		return err
	}
	sub := newSubmission(text, st, says)
	sub.Ends = ends
	return f.signAndSubmit(cmd.Context(), s, sub)
}

func newSubmission(text []byte, st *govern.Statement, says []string) *submission {
	v := &submission{
		Name:      st.Subject(),
		Kind:      string(st.Kind),
		Statement: govern.Hash(text).String(),
		Says:      says,
		text:      text,
		parsed:    st,
		backup:    st.AcceptsMany(),
	}
	if !st.Policy.IsZero() {
		v.Policy = st.Policy.String()
	}
	return v
}

// signAndSubmit writes the statement to --out, signs it with each --key, and submits the signatures.
func (f *StepFlags) signAndSubmit(ctx context.Context, s *cli.Streams, sub *submission) error {
	// Check the document again. A node of an earlier release may have accepted one that allows more than its description says.
	if sub.parsed.Document != nil {
		if err := sub.parsed.Document.Check(); err != nil {
			return fmt.Errorf("nothing was signed, and nobody should sign statement %s: %w", sub.Statement, err)
		}
	}
	if f.out != "" {
		if err := files.Replace(f.out, sub.text); err != nil {
			return err
		}
		sub.File = f.out
	}
	if f.dryRun {
		return f.submitAndPrint(ctx, s, sub, nil)
	}

	var signatures [][]byte
	for _, name := range f.keys {
		if err := f.cluster.OpenAndAnnounceSigning(); err != nil {
			return err
		}
		raw, err := Sign(ctx, s, name, sub.text)
		if err != nil {
			return err
		}
		signatures = append(signatures, raw)
	}
	return f.submitAndPrint(ctx, s, sub, signatures)
}

// submitAndPrint sends the signatures to the cluster, if there are any, and prints the state of the statement.
func (f *StepFlags) submitAndPrint(ctx context.Context, s *cli.Streams, sub *submission, signatures [][]byte) error {
	signers, err := signersOf(sub.text, signatures)
	if err != nil {
		return err
	}
	for _, key := range signers {
		sub.Signed = append(sub.Signed, key.Fingerprint())
	}
	if len(signatures) > 0 {
		err := f.cluster.Believe(ctx, func(ctx context.Context, c *connect.View) (err error) {
			// Check after the signing, which can take minutes, and before a journal records the signatures.
			sub.Ends, err = checkWaiting(ctx, s, c, sub.parsed, signers)
			if err != nil {
				return err
			}
			reply, err := f.sendRecorded(ctx, s, c, sub, signatures)
			sub.Policy = reply.Policy.String()
			sub.Done = reply.Done
			sub.Missing = reply.Missing
			sub.unconfirmed = reply.Done && sub.parsed.Kind == govern.Create && awaitsConfirmation(ctx, c, reply.Policy)
			if sub.Missing > 0 || sub.unconfirmed {
				sub.reference = referenceTo(ctx, c, sub.Name, reply.Policy)
			}
			return connect.Unreached(err)
		})
		if err != nil {
			return err
		}
	}

	sub.Next = sub.nextAction(ApproverOfDev(&f.cluster, sub.Name), f.cluster.SameCluster())
	if f.dryRun && sub.File == "" {
		sub.Next = "Nothing was signed, so nothing has changed. To sign, repeat the command without --dry-run."
	} else if f.review && sub.File == "" {
		sub.Next = fmt.Sprintf("Nothing was signed, so nothing has changed. To sign, repeat the command with --proposal %s and --key.", sub.Statement)
	}
	return s.Print(sub, sub.writeText)
}

// sendSignatures sends a statement with its signatures to the cluster. If one signer is not authorised, the cluster refuses all
// signatures without naming that signer. So sendSignatures works out which keys are at fault.
func (f *StepFlags) sendSignatures(ctx context.Context, c *connect.View, sub *submission, signatures [][]byte) (api.StatementReply, error) {
	request := api.StatementRequest{Statement: string(sub.text), Signatures: signatures, States: f.states}
	reply, err := c.Client.Govern(ctx, request)
	if !refusesSigner(err) {
		return reply, err
	}
	if sub.Kind != string(govern.Create) {
		return reply, fmt.Errorf("%w%s", err, f.describeNonApprovers(ctx, c, sub, signatures))
	}
	if len(signatures) <= 1 {
		return reply, err
	}

	// Creating a policy takes the signature of one team member, and its approvers need not be members. Try each one alone.
	for i := range signatures {
		request.Signatures = signatures[i : i+1]
		reply, err = c.Client.Govern(ctx, request)
		if err == nil {
			sub.Signed = sub.Signed[i : i+1]
		}
		if !refusesSigner(err) {
			break
		}
	}
	return reply, err
}

func refusesSigner(err error) bool {
	p, ok := errors.AsType[*api.Problem](err)
	return ok && p.Stage == "signatures"
}

// describeNonApprovers returns a line of advice for each signer that is not an approver of the current policy.
func (f *StepFlags) describeNonApprovers(ctx context.Context, c *connect.View, sub *submission, signatures [][]byte) (lines string) {
	_, events, err := Inspect(ctx, c, sub.Name)
	if err != nil {
		return ""
	}
	for i, raw := range signatures {
		key, _ := govern.Verify(sub.text, raw) // submitAndPrint has already verified it
		if _, found := govern.InForce(events).Approvers.Find(key.Wire); !found {
			name := key.Fingerprint()
			// The key files match the signatures by index, unless the signatures were made elsewhere.
			if len(f.keys) == len(signatures) {
				name = f.keys[i] + " (" + name + ")"
			}
			lines += "\nThe key " + name + " is not an approver of the current policy. Sign without it"
		}
	}
	return lines
}

// nextAction tells the user what has happened and what to do next. key is the value to suggest for --key, and
// sameCluster has the flags that select the cluster.
func (v *submission) nextAction(key, sameCluster string) string {
	switch {
	case v.Done && v.Kind == string(govern.Create):
		text := "The policy exists. Keys are bound to it by the constraint POLICY:" + v.Policy
		if v.unconfirmed {
			text += "\n\n" + confirmationAdvice(cmp.Or(v.reference, v.Name), key, sameCluster)
		}
		return text
	case v.Done:
		return "The change has been applied."
	case v.Missing > 0 && v.backup:
		return fmt.Sprintf("Approvals still needed: %d. The other approvers run the same command with the same backup and their --key.", v.Missing)
	case v.Missing > 0:
		return fmt.Sprintf("Approvals still needed: %d. To approve: claviger policy approve %s --proposal %s%s --key %s",
			v.Missing, cmp.Or(v.reference, v.Name), v.Statement, sameCluster, key)
	case v.File != "":
		file := remedy.Path(v.File)
		backupFlag := ""
		if v.backup {
			backupFlag = " --accept-all BACKUP"
		}
		signCommand := fmt.Sprintf("ssh-keygen -Y sign -n %s -f KEY %s", govern.Namespace, file)
		submitCommand := fmt.Sprintf("claviger policy submit %s %s.sig", file, file) + backupFlag + sameCluster
		return "Nothing was signed, so nothing has changed. Sign the file with\n  " + signCommand + "\nand send it with\n  " + submitCommand
	}
	// If key is only the placeholder "…", the sentence ends after "--key".
	return strings.TrimSuffix("Nothing was signed, so nothing has changed. To sign, repeat the command with --key "+key, " …") + "."
}

func (v *submission) writeText(w io.Writer) {
	table := cli.Rows{W: w}
	table.Add("policy", "%s %s", v.Name, v.Policy)
	table.Add("statement", "%s, %s", v.Kind, v.Statement)
	for i, line := range v.Says {
		name := ""
		if i == 0 {
			name = "says"
		}
		table.Add(name, "%s", line)
	}
	for _, key := range v.Signed {
		table.Add("signed by", "%s", key)
	}
	for _, ending := range v.Ends {
		name := "ends"
		for _, line := range ending.Describe() {
			table.Add(name, "%s", line)
			name = ""
		}
	}
	fmt.Fprintln(w)
	fmt.Fprintln(w, v.Next)
}

// errSSHKeygen reports that a key can only be used through ssh-keygen, which is not installed.
var errSSHKeygen = errors.New("this key needs ssh-keygen, which is not installed here: install OpenSSH, or write the statement to a file with --out and sign it on another machine")

// maxSSHKey is the maximum size of an SSH key file, in bytes.
const maxSSHKey = 32 << 10

// signInProcess signs without OpenSSH. It supports only a private key without a passphrase, such as that of 'claviger dev'.
func signInProcess(s *cli.Streams, key string, text []byte) ([]byte, error) {
	raw, err := s.ReadText(key, maxSSHKey)
	if err != nil {
		return nil, err
	}
	defer clear(raw)
	signer, err := ssh.ParsePrivateKey(raw)
	if err != nil && isReformattedKey(key) {
		return nil, fmt.Errorf("%s: %w; ssh-keygen reads it only as ASCII with LF line ends, also after the last line", key, err)
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", key, errSSHKeygen)
	}
	signature, err := sshsig.Sign(bytes.NewReader(text), signer, sshsig.HashSHA512, govern.Namespace)
	if err != nil {
		return nil, err
	}
	return signature.Marshal(), nil
}

// isReformattedKey reports whether a CI system or an editor has saved a private key in a way that ssh-keygen cannot read.
func isReformattedKey(file string) bool {
	if info, err := os.Stat(file); err != nil || !info.Mode().IsRegular() || info.Size() > maxSSHKey {
		return false
	}
	raw, _ := os.ReadFile(file) // if the file is unreadable, ssh-keygen reports that
	defer clear(raw)
	text, _ := textfile.Text(raw)
	defer clear(text)
	const label = " OPENSSH PRIVATE KEY-----"
	intact := bytes.HasPrefix(raw, []byte("-----BEGIN"+label+"\n")) && bytes.Contains(raw, []byte("END"+label+"\n"))
	return !intact && bytes.Contains(text, []byte(label))
}

// Sign signs a text with the SSH key in a file. It prefers ssh-keygen, which supports agents, security keys and
// passphrases. It signs in this process if ssh-keygen is not installed, or would not be able to read the key's format.
func Sign(ctx context.Context, s *cli.Streams, key string, text []byte) ([]byte, error) {
	program, err := exec.LookPath("ssh-keygen")
	if err != nil || isReformattedKey(key) {
		return signInProcess(s, key, text)
	}
	var out, stderr bytes.Buffer
	sign := exec.CommandContext(ctx, program, "-q", "-Y", "sign", "-n", govern.Namespace, "-f", key)
	sign.Env = slices.Clone(s.Env)
	sign.Stdin = bytes.NewReader(text)
	sign.Stdout = &out
	sign.Stderr = io.MultiWriter(&stderr, s.Err)
	if err := sign.Run(); err != nil {
		return nil, fmt.Errorf("ssh-keygen did not sign with %s: %w: %s", key, err, strings.TrimSpace(stderr.String()))
	}
	return govern.ParseSignature(out.Bytes())
}

// On the cluster of 'claviger dev', the team DevTeam owns the policies of all new apps, and the key in the file DevApprover
// approves them.
const (
	DevTeam     = "dev"
	DevApprover = "dev-approver"
)

// ApproverOfDev returns the value to suggest for --key when approving a policy. For a policy of 'claviger init app', that is
// the path of the development approver's key. Otherwise it is the placeholder "…".
func ApproverOfDev(f *connect.Flags, policy string) string {
	if !strings.HasPrefix(policy, DevTeam+"/") {
		return "…"
	}
	for _, dir := range []string{filepath.Dir(f.ClusterFile()), simworld.FindDev()} {
		name := filepath.Join(dir, DevApprover)
		if _, err := os.Stat(name); err == nil {
			return remedy.Path(name)
		}
	}
	return "…"
}
