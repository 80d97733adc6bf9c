package cluster

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/claviger/internal/journal"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/remedy"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

// howToSign ends the help of every command that makes a statement of the operators.
const howToSign = `

Without --key, the command only shows the statement and changes nothing. If more operators must sign, write it to --out.
The next operator runs the same command with --with, which checks that the file matches the command line. At the
threshold, the statement is submitted. It is valid only for this epoch and sequence number, so sign again if another
statement is accepted first.`

// errStatement says that a file does not hold the statement that the command line describes.
var errStatement = errors.New("the statement does not match this command")

// statementFlags are what all commands that change a cluster have in common.
type statementFlags struct {
	cluster    connect.Flags
	keys, with []string
	out        string
	states     []byte             // beside the statement: see api.EncodeStates
	then       api.AdminBody      // signed with the statement: see api.AdminRequest.Then
	theirs     []api.AdminRequest // of --with, once they are read
}

func (f *statementFlags) register(s *cli.Streams, flags *pflag.FlagSet) {
	f.cluster.Register(s, flags)
	flags.StringArrayVar(&f.keys, "key", nil, "`file` with an operator's secret key; may be repeated")
	flags.StringArrayVar(&f.with, "with", nil, "`file` with the statement and the signatures of other operators; may be repeated")
	flags.StringVar(&f.out, "out", "", "`file` for statement and signatures, to hand to the next operator")
}

// change is one statement on its way.
type change struct {
	ClusterID string          `json:"cluster_id"`
	Name      string          `json:"name"`
	Epoch     uint64          `json:"epoch"`
	Sequence  uint64          `json:"sequence"`
	Kind      string          `json:"kind"`
	Body      api.AdminBody   `json:"body"`
	Then      api.AdminBody   `json:"then,omitempty"` // the node policy that follows
	Says      []string        `json:"says"`           // in words
	Threshold uint64          `json:"threshold"`
	Signed    []string        `json:"signed,omitempty"` // public keys, hex
	File      string          `json:"file,omitempty"`
	Accepted  *api.AdminReply `json:"accepted,omitempty"`
	Next      string          `json:"next,omitempty"` // what to do now

	request   api.AdminRequest
	whole     []byte                        // the statement with all recipients, as builds sign it that know no hash of them
	operators *api.Operators                // in force
	signers   map[string]ed25519.PrivateKey // of --key, by file
	entry     journal.Entry
}

// run looks at the cluster, has make say what the statement does to it, and signs and submits it as far as the flags ask.
func (f *statementFlags) run(cmd *cobra.Command, s *cli.Streams, make func(api.Cluster, *api.Manifest) (api.AdminBody, []string, error)) error {
	if err := files.Keeps(f.out, slices.Concat(f.keys, journal.Paths(f.keys...))); err != nil {
		return err
	}
	return f.cluster.Look(cmd.Context(), func(ctx context.Context, v *connect.View) error {
		v.Now = v.FromLeader(ctx) // others may not have learnt yet of the last statement
		body, says, err := make(v.Now, v.Manifest)
		if err != nil {
			return err
		}
		ch, err := f.prepare(v.Now, v.Manifest, body, says)
		if err != nil {
			return err
		}
		ch.entry.Time, ch.entry.Command = v.Target.Now().UTC(), journal.CommandLine(cmd)
		if err := f.sign(ctx, s, v.Client, ch); err != nil {
			return err
		}
		ch.Next = f.next(cmd, ch)
		return s.Print(ch, ch.write)
	})
}

func (f *statementFlags) prepare(now api.Cluster, m *api.Manifest, body api.AdminBody, says []string) (*change, error) {
	if now.Ended {
		return nil, api.NewProblem(api.CodeEnded, "the operators have ended this epoch; continue with 'claviger cluster recover'")
	}
	mandate, err := now.Mandate(m)
	if err != nil {
		return nil, err
	}
	ch := &change{ClusterID: now.ClusterID.String(), Name: m.Name, Epoch: now.Epoch, Sequence: now.AdminSequence + 1,
		Kind: body.AdminKind(), Body: body, Says: says, Threshold: mandate.Operators.Threshold, operators: &mandate.Operators,
		signers: map[string]ed25519.PrivateKey{}, entry: journal.Entry{Cluster: now.ClusterID, Epoch: now.Epoch, LogSize: now.LogSize, Says: says}}
	if ch.whole, err = api.NewAdmin(now.ClusterID, ch.Epoch, ch.Sequence, body); err != nil {
		return nil, err
	}
	ch.request.Statement, ch.request.States = ch.whole, f.states
	if f.then != nil {
		ch.Then, ch.request.Then = f.then, &api.FollowingPolicy{}
		ch.request.Then.Statement, err = api.NewAdmin(now.ClusterID, ch.Epoch, ch.Sequence, f.then)
	}
	if c, ok := body.(*api.OperatorsChange); ok && now.Level >= api.LevelRecipients {
		body, ch.request.Recipients = c.Abridged()
		ch.request.Statement, err = api.NewAdmin(now.ClusterID, ch.Epoch, ch.Sequence, body)
	}
	return ch, err
}

// sign gathers signatures, and submits or keeps what they make.
func (f *statementFlags) sign(ctx context.Context, s *cli.Streams, c *client.Client, ch *change) error {
	if len(f.keys)+len(f.with) == 0 {
		return nil
	}
	if err := f.gather(s, ch); err != nil {
		return err
	}
	enough := uint64(len(ch.request.Approvals)) >= ch.Threshold
	if !enough && f.out == "" {
		return cli.Usagef("%d of %d signatures: specify a file for the next operator with --out", len(ch.request.Approvals), ch.Threshold)
	}
	ch.entry.Operator = ch.request.Statement
	journal.RecordOperator(s, ch.signers, ch.entry)
	if f.out != "" {
		raw, err := json.MarshalIndent(ch.request, "", "  ")
		if err != nil {
			return err
		}
		if err := files.Replace(f.out, append(raw, '\n')); err != nil {
			return err
		}
		ch.File = f.out
	}
	if !enough {
		return nil
	}
	reply, err := c.Operate(ctx, ch.request)
	ch.entry.Done, ch.entry.Refused, ch.entry.Index = err == nil, journal.IsRefusal(err), reply.Index
	journal.RecordOperator(s, ch.signers, ch.entry)
	if err != nil {
		return err
	}
	ch.Accepted = &reply
	return nil
}

// gather adds the signatures of --with and --key. One that is not good is an error: it would be missed at the worst time.
func (f *statementFlags) gather(s *cli.Streams, ch *change) error {
	signed := signatures{Operators: ch.operators, Message: ch.request.Statement}
	then := newCompanion(ch.operators, following(ch.request).Statement)
	others, err := f.others(s)
	if err != nil {
		return err
	}
	for i, name := range f.with {
		theirs := others[i]
		if i == 0 && bytes.Equal(theirs.Statement, ch.whole) {
			signed.Message, ch.request.Statement, ch.request.Recipients = ch.whole, ch.whole, nil
		}
		if !bytes.Equal(theirs.Statement, signed.Message) {
			return fmt.Errorf("%s: %w: %s; review it, and ask the operator who wrote it", name, errStatement, differs(theirs.Statement, signed.Message))
		}
		if err := signed.Add(theirs.Approvals...); err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
		if err := then.take(following(theirs).Statement, following(theirs).Approvals); err != nil {
			return fmt.Errorf("%s: %w: --then-remove: %w", name, errStatement, err)
		}
	}
	for _, name := range f.keys {
		key, err := keyOf(s, name, ch.operators, "cluster")
		if err != nil {
			return err
		}
		ch.signers[name] = key
		if err := errors.Join(signed.Add(api.Approve(signed.Message, key)...), then.sign(key)); err != nil {
			return err
		}
	}
	ch.request.Approvals, ch.Signed = signed.List(), signed.Keys()
	if ch.request.Then != nil {
		ch.request.Then.Approvals = then.List()
	}
	return nil
}

// following is the policy that follows a request, or zero.
func following(r api.AdminRequest) api.FollowingPolicy {
	if r.Then == nil {
		return api.FollowingPolicy{}
	}
	return *r.Then
}

// others returns what the files of --with hold. Each is read once, because it may be a pipe.
func (f *statementFlags) others(s *cli.Streams) ([]api.AdminRequest, error) {
	for _, name := range f.with[len(f.theirs):] {
		r, err := readSignatures(s, name)
		if err != nil {
			return nil, err
		}
		f.theirs = append(f.theirs, r)
	}
	return f.theirs, nil
}

// readSignatures reads a file that --out wrote.
func readSignatures(s *cli.Streams, name string) (r api.AdminRequest, err error) {
	raw, err := s.ReadText(name, api.MaxLongListBody)
	if err != nil {
		return r, err
	}
	if err := api.DecodeJSON(raw, api.MaxLongListBody, &r); err != nil {
		return r, fmt.Errorf("%s: %w: %w", name, errStatement, err)
	}
	return r, nil
}

// differs says in what two statements differ, for a person who has to find out why.
func differs(theirs, ours []byte) string {
	a, err := api.ParseAdmin(theirs)
	if err != nil {
		return "the file holds no statement"
	}
	b, err := api.ParseAdmin(ours)
	if err != nil {
		return "the statements cannot be compared"
	}
	switch {
	case a.ClusterID != b.ClusterID:
		return fmt.Sprintf("the file is for cluster %s", a.ClusterID)
	case a.Epoch != b.Epoch || a.Sequence != b.Sequence:
		return fmt.Sprintf("the file is for statement %d of epoch %d, but the next one is %d of epoch %d: another statement was accepted first, so start again without --with",
			a.Sequence, a.Epoch, b.Sequence, b.Epoch)
	case a.Kind != b.Kind:
		return fmt.Sprintf("the file is a statement of kind %s, this command makes one of kind %s", a.Kind, b.Kind)
	}
	return fmt.Sprintf("the file is a statement of the same kind, %s, with different content", a.Kind)
}

// next says what to do after the command, for people.
func (f *statementFlags) next(cmd *cobra.Command, ch *change) string {
	switch {
	case ch.Accepted != nil:
		return "The cluster has accepted it. 'claviger cluster status' shows the result."
	case len(ch.Signed) == 0:
		return fmt.Sprintf("Nothing was signed, so nothing has changed. To sign, repeat the command with --key; %d of %d must sign.",
			ch.Threshold, len(ch.operators.Keys))
	}
	next := fmt.Sprintf("%d of %d signatures are in %s. The next operator runs the same command with --with %s and --key.", len(ch.Signed), ch.Threshold, ch.File, remedy.Path(ch.File))
	if len(ch.request.Recipients) > 0 {
		next += " Operators with an older claviger cannot read this file: let them sign first, and add your signature to theirs."
	}
	return next
}

func (ch *change) write(w io.Writer) {
	table := cli.Rows{W: w}
	table.Add("cluster", "%q, id %s", ch.Name, ch.ClusterID)
	table.Add("statement", "number %d of epoch %d, kind %s", ch.Sequence, ch.Epoch, ch.Kind)
	for i, line := range ch.Says {
		name := ""
		if i == 0 {
			name = "says"
		}
		table.Add(name, "%s", line)
	}
	table.List("signed by", ch.Signed)
	if ch.Accepted != nil {
		table.Add("accepted", "at index %d", ch.Accepted.Index)
	}
	fmt.Fprintln(w)
	fmt.Fprintln(w, ch.Next)
}

// memberIn finds the holder of a slot.
func memberIn(c api.Cluster, slot string) (api.Member, error) {
	i := slices.IndexFunc(c.Members, func(m api.Member) bool { return m.Slot == slot })
	if i >= 0 {
		return c.Members[i], nil
	}
	var have []string
	for _, m := range c.Members {
		have = append(have, m.Slot)
	}
	return api.Member{}, cli.Usagef("the cluster has no slot %q; it has %s", slot, strings.Join(have, ", "))
}

// MarshalJSON adds the names that other commands have for the same. The released ones stay.
func (ch *change) MarshalJSON() ([]byte, error) {
	type released change
	return json.Marshal(struct {
		*released
		Needed   uint64   `json:"signatures_needed"`
		Approved []string `json:"approved,omitempty"`
		Out      string   `json:"out,omitempty"`
	}{(*released)(ch), ch.Threshold, ch.Signed, ch.File})
}
