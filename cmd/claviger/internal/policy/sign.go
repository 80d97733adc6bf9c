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

// HowToApprove ends the help of every command that makes a statement about a policy.
const HowToApprove = `

Without --key, the command only shows the statement and changes nothing. --key is your SSH key; passphrases, security
keys and ssh-agent (pass the .pub file) require ssh-keygen. The cluster applies the statement once enough approvers have
signed. To sign on another machine, write it to a file with --out.`

// approveBy says what the flag is for, in every command that has it.
const approveBy = "`file` of your SSH key, to sign with; may be repeated"

// StepFlags are what all commands that make a statement about a policy have in common.
type StepFlags struct {
	cluster  connect.Flags
	keys     []string
	out      string
	expires  string
	dryRun   bool
	review   bool     // of a proposal, which is signed only by its hash
	journals []string // besides those of the keys
	states   []byte   // beside the statement: see api.EncodeStates
}

func (f *StepFlags) Register(s *cli.Streams, flags *pflag.FlagSet) {
	f.cluster.Register(s, flags)
	flags.StringArrayVar(&f.keys, "key", nil, approveBy)
	flags.StringVar(&f.out, "out", "", "`file` for the text of the statement, to sign it elsewhere")
	flags.StringVar(&f.expires, "expires", "", ExpiresHelp)
}

// step is a statement about a policy on its way.
type step struct {
	Policy    string   `json:"policy,omitempty"` // its id
	Name      string   `json:"name"`
	Kind      string   `json:"kind"`
	Statement string   `json:"statement"` // its hash
	Says      []string `json:"says"`
	Signed    []string `json:"signed,omitempty"` // fingerprints of the keys that have signed with this command
	Done      bool     `json:"done"`
	Missing   uint64   `json:"missing,omitempty"` // signatures
	File      string   `json:"file,omitempty"`
	Next      string   `json:"next"`

	text      []byte
	reference string // the name, or the id if another policy has the name
	document  *govern.Document
	backup    bool // see govern.Statement.AcceptsMany
}

// openFor is how long a statement stays open if nobody says otherwise.
const openFor = 14 * 24 * time.Hour

// lastDay is when a statement expires.
func (f *StepFlags) lastDay() (string, error) {
	day, err := LastDay(f.cluster.Now(), f.expires)
	return day.Format(time.DateOnly), err
}

// ExpiresHelp is the help of --expires.
const ExpiresHelp = "last `day` on which the statement is valid, such as 2027-01-15; default in two weeks"

// LastDay reads the value of --expires, which may be empty.
func LastDay(now time.Time, expires string) (time.Time, error) {
	if expires == "" {
		return now.Add(openFor).UTC(), nil
	}
	day, err := time.Parse(time.DateOnly, expires)
	if err != nil || day.Before(now.Add(-24*time.Hour)) || day.After(now.Add(govern.MaxOpen)) {
		return time.Time{}, cli.Usagef("--expires %q: use a date within the next %d days, such as 2027-01-15", expires, int(govern.MaxOpen.Hours()/24))
	}
	return day, nil
}

// Following is a statement that follows what the cluster has of a policy.
func (f *StepFlags) Following(kind govern.Kind, p *api.Policy) (*govern.Statement, error) {
	day, err := f.lastDay()
	return &govern.Statement{Claviger: govern.Label, Kind: kind, Cluster: p.ClusterID, Epoch: p.Epoch, Policy: p.ID, After: p.Last, Expires: day}, err
}

// Run looks at the cluster, has make say what is to be done, and signs and submits it as far as the flags ask.
func (f *StepFlags) Run(cmd *cobra.Command, s *cli.Streams, make func(context.Context, *connect.View) (*govern.Statement, []string, error)) error {
	if err := files.Keeps(f.out, slices.Concat(f.keys, journal.Paths(f.keys...))); err != nil {
		return err
	}
	var st *govern.Statement
	var says []string
	err := f.cluster.Believe(cmd.Context(), func(ctx context.Context, v *connect.View) (err error) {
		if st, says, err = make(ctx, v); err != nil {
			return connect.Unreached(err)
		}
		if err := f.checkJournal(ctx, s, v, st); err != nil {
			return err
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
	return f.carry(cmd.Context(), s, newStep(text, st, says))
}

func newStep(text []byte, st *govern.Statement, says []string) *step {
	v := &step{Name: st.Subject(), Kind: string(st.Kind), Statement: govern.Hash(text).String(), Says: says, text: text, document: st.Document, backup: st.AcceptsMany()}
	if !st.Policy.IsZero() {
		v.Policy = st.Policy.String()
	}
	return v
}

// carry signs the text with the keys of the flags, and takes the signatures to the cluster.
func (f *StepFlags) carry(ctx context.Context, s *cli.Streams, v *step) error {
	if v.document != nil { // a node of an earlier build may have taken one that lets in more than its words say
		if err := v.document.Check(); err != nil {
			return fmt.Errorf("nothing was signed, and nobody should sign statement %s: %w", v.Statement, err)
		}
	}
	if f.out != "" {
		if err := files.Replace(f.out, v.text); err != nil {
			return err
		}
		v.File = f.out
	}
	if f.dryRun {
		return f.submit(ctx, s, v, nil)
	}
	var signatures [][]byte
	for _, name := range f.keys {
		raw, err := Sign(ctx, s, name, v.text)
		if err != nil {
			return err
		}
		signatures = append(signatures, raw)
	}
	return f.submit(ctx, s, v, signatures)
}

// submit takes signatures to the cluster, if there are any, and says what has become of the statement.
func (f *StepFlags) submit(ctx context.Context, s *cli.Streams, v *step, signatures [][]byte) error {
	for _, raw := range signatures {
		key, err := govern.Verify(v.text, raw)
		if err != nil {
			return err
		}
		v.Signed = append(v.Signed, key.Fingerprint())
	}
	if len(signatures) > 0 {
		err := f.cluster.Believe(ctx, func(ctx context.Context, c *connect.View) error {
			reply, err := f.sendRecorded(ctx, s, c, v, signatures)
			v.Policy, v.Done, v.Missing = reply.Policy.String(), reply.Done, reply.Missing
			if v.reference = v.Name; v.Missing > 0 {
				if named, _ := Find(ctx, c, v.Name); named != nil && named.ID != reply.Policy {
					v.reference = v.Policy
				}
			}
			return connect.Unreached(err)
		})
		if err != nil {
			return err
		}
	}
	v.Next = v.next(ApproverOfDev(&f.cluster, v.Name))
	if f.dryRun && v.File == "" {
		v.Next = "Nothing was signed, so nothing has changed. To sign, repeat the command without --dry-run."
	} else if f.review && v.File == "" {
		v.Next = fmt.Sprintf("Nothing was signed, so nothing has changed. To sign, repeat the command with --proposal %s and --key.", v.Statement)
	}
	return s.Print(v, v.write)
}

// send brings the signatures to the cluster. The cluster refuses all of them for one key without the right, and does not name that key.
func (f *StepFlags) send(ctx context.Context, c *connect.View, v *step, signatures [][]byte) (api.StatementReply, error) {
	request := api.StatementRequest{Statement: string(v.text), Signatures: signatures, States: f.states}
	reply, err := c.Client.Govern(ctx, request)
	if !refusesSigner(err) {
		return reply, err
	}
	if v.Kind != string(govern.Create) {
		return reply, fmt.Errorf("%w%s", err, f.nameStrangers(ctx, c, v, signatures))
	}
	// One member of the team creates a policy. Its approvers need not be members.
	for i := 0; i < len(signatures) && len(signatures) > 1 && refusesSigner(err); i++ {
		request.Signatures = signatures[i : i+1]
		if reply, err = c.Client.Govern(ctx, request); err == nil {
			v.Signed = v.Signed[i : i+1]
		}
	}
	return reply, err
}

func refusesSigner(err error) bool {
	p, ok := errors.AsType[*api.Problem](err)
	return ok && p.Stage == "signatures"
}

// nameStrangers returns a line for each key that has signed and is no approver of the policy in force.
func (f *StepFlags) nameStrangers(ctx context.Context, c *connect.View, v *step, signatures [][]byte) (lines string) {
	_, events, err := Inspect(ctx, c, v.Name)
	if err != nil {
		return ""
	}
	for i, raw := range signatures {
		key, _ := govern.Verify(v.text, raw) // submit has verified it
		if _, found := govern.InForce(events).Approvers.Find(key.Wire); !found {
			name := key.Fingerprint()
			if len(f.keys) == len(signatures) {
				name = f.keys[i] + " (" + name + ")"
			}
			lines += "\nThe key " + name + " is not an approver of the current policy. Sign without it"
		}
	}
	return lines
}

func (v *step) next(key string) string {
	switch {
	case v.Done && v.Kind == string(govern.Create):
		return fmt.Sprintf("The policy exists. Keys are bound to it by the constraint POLICY:%s", v.Policy)
	case v.Done:
		return "The change has been applied."
	case v.Missing > 0 && v.backup:
		return fmt.Sprintf("Approvals still needed: %d. The other approvers run the same command with the same backup and their --key.", v.Missing)
	case v.Missing > 0:
		return fmt.Sprintf("Approvals still needed: %d. To approve: claviger policy approve %s --proposal %s --key %s", v.Missing, cmp.Or(v.reference, v.Name), v.Statement, key)
	case v.File != "":
		file, with := remedy.Path(v.File), ""
		if v.backup {
			with = " --accept-all BACKUP"
		}
		return fmt.Sprintf("Nothing was signed, so nothing has changed. Sign the file with\n  ssh-keygen -Y sign -n %s -f KEY %s\nand send it with\n  claviger policy submit %s %s.sig%s", govern.Namespace, file, file, file, with)
	}
	return strings.TrimSuffix("Nothing was signed, so nothing has changed. To sign, repeat the command with --key "+key, " …") + "."
}

func (v *step) write(w io.Writer) {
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
	fmt.Fprintln(w)
	fmt.Fprintln(w, v.Next)
}

// errSSHKeygen says that the program which signs is missing.
var errSSHKeygen = errors.New("this key needs ssh-keygen, which is not installed here: install OpenSSH, or write the statement to a file with --out and sign it on another machine")

// maxSSHKey bounds a file with an SSH key, in bytes.
const maxSSHKey = 32 << 10

// signAlone signs without OpenSSH. That takes a key without a passphrase, such as the one of 'claviger dev'.
func signAlone(s *cli.Streams, key string, text []byte) ([]byte, error) {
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
	raw, _ := os.ReadFile(file) // ssh-keygen reports an unreadable file
	defer clear(raw)
	text, _ := textfile.Text(raw)
	defer clear(text)
	const label = " OPENSSH PRIVATE KEY-----"
	intact := bytes.HasPrefix(raw, []byte("-----BEGIN"+label+"\n")) && bytes.Contains(raw, []byte("END"+label+"\n"))
	return !intact && bytes.Contains(text, []byte(label))
}

// Sign has ssh-keygen sign a text, if it is installed: it knows agents, security keys and passphrases.
func Sign(ctx context.Context, s *cli.Streams, key string, text []byte) ([]byte, error) {
	program, err := exec.LookPath("ssh-keygen")
	if err != nil || isReformattedKey(key) {
		return signAlone(s, key, text)
	}
	var out, said bytes.Buffer
	sign := exec.CommandContext(ctx, program, "-q", "-Y", "sign", "-n", govern.Namespace, "-f", key)
	sign.Env, sign.Stdin, sign.Stdout, sign.Stderr = slices.Clone(s.Env), bytes.NewReader(text), &out, io.MultiWriter(&said, s.Err)
	if err := sign.Run(); err != nil {
		return nil, fmt.Errorf("ssh-keygen did not sign with %s: %w: %s", key, err, strings.TrimSpace(said.String()))
	}
	return govern.ParseSignature(out.Bytes())
}

// On the cluster of 'claviger dev' one team has the policies of all new apps, and one key approves them.
const (
	DevTeam     = "dev"
	DevApprover = "dev-approver"
)

// ApproverOfDev is how a command names the key that approves a policy: by its file, if 'claviger init app' has made it.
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
