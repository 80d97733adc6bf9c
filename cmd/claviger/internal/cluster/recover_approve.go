package cluster

import (
	"bytes"
	"cmp"
	"crypto/ed25519"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/claviger/internal/journal"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/remedy"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/node"
)

type recoverApproveFlags struct {
	recoverFlags
	after                    termsFlags
	report, source, out      string
	read                     string // the hash of what the operator has read
	epoch                    uint64
	stopped, destroyed, lost []string
	acceptServers            bool // that lost servers may go on
	acceptEntries            bool // that another history is lost
	keys, with, journals     []string
	ended                    []string // enclaves that were signed for and run no more
	abandonRoot              uint64   // the epoch whose root secret may be given up

	// 'cluster restore' takes these from the operators' folder.
	folderEpoch   uint64
	currentPolicy []string // replaces the source's node policy, if that does not allow the recovering build
}

const abandonRootHelp = "`epoch` whose root secret this recovery gives up, with all data under it; needed if the enclave lacks that root"

func recoverApproveCommand(s *cli.Streams) *cobra.Command {
	var f recoverApproveFlags
	cmd := &cobra.Command{
		Use: "approve", Short: "Approve the archive from which the new epoch continues",
		Long: `Verifies the recovery report and signs the statement that opens the new epoch. The statement names the source archive
(--source), the recovering enclave, and the fate of each old server. Usually '--destroyed all' is enough: reachable
survivors are stopped automatically, and you confirm that no other old node is running.

You can also list servers individually, and "all" then means the rest. A server counts as --stopped, without a flag, if
it is reachable or its final checkpoint was provided. Use --destroyed if you have made sure that it no longer runs, and
--lost if you do not know.

Each kind of data loss must be accepted with its own flag, which becomes part of the statement. A --lost server requires
--accept-lost-servers, because it may still acknowledge writes. --accept-lost-entries is required if the source is not
the newest history or histories have forked. Always pass it for backup copies, because the enclave cannot see later
writes.

The other nodes rejoin on their previous machines. The old join key is revoked, so to use other machines, set a new one
(--moves-by and --moves-allow) or assign machines to slots (--machine).

Without --key, the command changes nothing. To sign, pass --key and --statement with the hash that you reviewed. A
majority of the operators, and at least the threshold, must sign. Each passes the same flags, and the previous signer's
file with --with.

Keep the file KEY.epochs with your key. It records the epoch and enclave that you signed last, and prevents you from
signing an epoch twice. To sign for a second enclave, either continue from the first one's data or declare it --ended.

Every recovery makes a root secret. If you have signed for or seen a later epoch than the source's, and the enclave lacks
that epoch's wrapped roots, the command refuses until you provide them or name the epoch with --abandon-root.`,
		Example: `  claviger cluster recover approve --report recovery-report.json --cluster-id 4fe6… --source a --destroyed all
  claviger cluster recover approve --report recovery-report.json --cluster-id 4fe6… --source a --destroyed all --statement 9b1c… --key alice.key --out alice.json
  claviger cluster recover approve --report recovery-report.json --cluster-id 4fe6… --source a --destroyed all --statement 9b1c… --key bob.key --with alice.json`,
		Args: cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error { return f.run(s) },
	}
	flags := cmd.Flags()
	flags.StringVar(&f.report, "report", "", "`file` that the recovering enclave wrote")
	flags.StringVar(&f.source, "source", "", "`server` whose archive the new epoch continues: its slot or server id; default the newest")
	flags.Uint64Var(&f.epoch, "epoch", 0, "`number` of the new epoch; default one more than the newest seen")
	flags.StringSliceVar(&f.stopped, "stopped", nil, "`server` whose final checkpoint was provided, or that is running and must stop; may be repeated")
	flags.StringSliceVar(&f.destroyed, "destroyed", nil, "`server` that you know is no longer running; may be repeated")
	flags.StringSliceVar(&f.lost, "lost", nil, "`server` whose state is unknown; may be repeated")
	flags.BoolVar(&f.acceptServers, "accept-lost-servers", false, "accept that a --lost server may still be serving clients")
	flags.BoolVar(&f.acceptEntries, "accept-lost-entries", false, "accept that writes which the source lacks are lost; always give it for backup copies")
	flags.StringSliceVar(&f.ended, "ended", nil, "`enclave` (16 or more digits) that you approved for an earlier epoch and that no longer runs; required if the source predates that epoch")
	flags.Uint64Var(&f.abandonRoot, "abandon-root", 0, abandonRootHelp)
	flags.StringVar(&f.read, "statement", "", "`hash` of the statement that you have read, as printed without --key, 16 or more digits of it; needed to sign")
	flags.StringArrayVar(&f.keys, "key", nil, "`file` with an operator's secret key")
	flags.StringArrayVar(&f.with, "with", nil, "`file` with approvals of other operators; may be repeated")
	flags.StringArrayVar(&f.journals, "journal", nil, "`file` of an operator's or approver's journal, which may reveal that the source is outdated; may be repeated")
	flags.StringVar(&f.out, "out", "", "`file` to write the approvals to")
	f.after.register(flags)
	f.register(flags)
	return cmd
}

// statementView is what is signed, in words.
type statementView struct {
	SHA256    string                 `json:"statement_sha256"`
	Statement *api.RecoveryStatement `json:"statement"`
	Needed    int                    `json:"signatures_needed"`
	Approved  []string               `json:"approved"`
	Out       string                 `json:"out,omitempty"`

	// Admits is the node policy of the new epoch, where it has to let in the build that recovers.
	Admits *api.NodePolicyChange `json:"admits,omitempty"`
	admin  []byte                // the statement that does it

	Terms *api.RecoveryTerms `json:"terms,omitempty"`
	terms []byte             // encoded
}

func (f *recoverApproveFlags) run(s *cli.Streams) error {
	if f.clusterID == "" {
		return cli.Usagef("--cluster-id is missing; specify your cluster, as your clients pin it")
	}
	if len(f.keys) > 0 && len(f.read) < minRead {
		return cli.Usagef("--key requires --statement: run the command without --key, review the statement, and pass at least %d digits of its hash", minRead)
	}
	for _, key := range f.keys {
		if err := files.Keeps(f.out, slices.Concat([]string{key, memoryFile(key), key + ".epochs"}, journal.Paths(key), f.journals)); err != nil {
			return err
		}
	}
	l, err := f.open(s, f.report)
	if err != nil {
		return err
	}
	view, raw, err := f.prepare(s, l)
	if err != nil {
		return err
	}
	if f.read != "" && !strings.HasPrefix(view.SHA256, f.read) {
		return fmt.Errorf("%s: %w: %s", f.report, errNotRead, view.SHA256)
	}
	if len(f.keys)+len(f.with) == 0 {
		return s.Print(view, view.write)
	}
	if err := f.checkMemories(s, l, raw, view.Statement); err != nil {
		return err
	}
	if err := f.checkAbandonedRoot(s, l, view.Statement); err != nil {
		return err
	}
	if err := f.sign(s, l, raw, view); err != nil {
		return err
	}
	return s.Print(view, view.write)
}

// prepare makes the statement of the flags, and returns it in words and encoded.
func (f *recoverApproveFlags) prepare(s *cli.Streams, l *loaded) (*statementView, []byte, error) {
	statement, err := f.statement(l)
	if err != nil {
		return nil, nil, err
	}
	if err := f.checkJournals(s, l, statement); err != nil {
		return nil, nil, err
	}
	view := &statementView{Statement: statement, Needed: signaturesNeeded(l.operatorsOf(l.report.Archive(statement.Source.ServerID)))}
	if err := f.admitBuild(l, view); err != nil {
		return nil, nil, err
	}
	if err := f.addTerms(l, view); err != nil {
		return nil, nil, err
	}
	raw, err := statement.Marshal()
	if err != nil {
		return nil, nil, err
	}
	hash := sha256.Sum256(slices.Concat(raw, view.admin))
	view.SHA256 = hex.EncodeToString(hash[:])
	return view, raw, nil
}

// checkJournals demands --accept-lost-entries if a journal is ahead of the source. A closed archive may still have the missing
// entries, and the flag would discard it. So then this is only a warning.
func (f *recoverApproveFlags) checkJournals(s *cli.Streams, l *loaded, st *api.RecoveryStatement) error {
	for _, name := range f.journals {
		if len(journal.ReadIntact(s, []string{name}, l.id)) == 0 {
			s.Notice("warning: --journal " + name + " is missing, or has no entry of this cluster")
		}
	}
	err := journal.CheckRecovery(s, append(journal.Paths(f.keys...), f.journals...), st)
	isClosed := func(a node.ArchiveReport) bool { return !l.report.Roots && a.Kind == node.KindArchive && a.Epoch == 0 }
	if err != nil && slices.ContainsFunc(l.report.Archives, isClosed) {
		s.Notice("warning: a journal is ahead of the source; unless a CLOSED archive is newer, run 'claviger repair' after the recovery")
		return nil
	}
	return err
}

// minRead is how much of a hash names the statement that an operator has read.
const minRead = 16

var errNotRead = errors.New("the statement differs from the one that you reviewed, because the report was replaced or your flags differ. " +
	"Review it again without --key. Nothing was signed; the statement would have been")

// statement is what the flags say about the report.
func (f *recoverApproveFlags) statement(l *loaded) (*api.RecoveryStatement, error) {
	r := l.report
	newest := uint64(0)
	a, err := l.sourceArchive(f.source)
	if err != nil {
		return nil, err
	}
	if a.Refused != "" {
		return nil, fmt.Errorf("that archive cannot be the source: %s", a.Refused)
	}
	for _, b := range r.Archives {
		newest = max(newest, b.Epoch)
	}
	st := &api.RecoveryStatement{Label: api.RecoveryLabel, ClusterID: l.id, Epoch: f.epoch, Generation: a.Generation + 1, Source: a.Source(), Enclave: r.Enclave}
	if st.Epoch == 0 {
		st.Epoch = newest + 1
	}
	if st.Epoch <= newest {
		return nil, cli.Usagef("--epoch %d: epoch %d was already used; choose a higher one", st.Epoch, newest)
	}
	if st.Old, err = f.fates(node.AccountFor(l.report.Servers, a.Epoch)); err != nil {
		return nil, err
	}
	st.Accept = api.AcceptSentence(f.acceptServers, f.acceptEntries)
	return st, f.checkAccepted(st.Old, a)
}

// admitBuild makes the statement that lets in the build which recovers, if the node policy of the source does not name it.
func (f *recoverApproveFlags) admitBuild(l *loaded, view *statementView) error {
	at := slices.IndexFunc(l.report.Archives, func(a node.ArchiveReport) bool {
		return a.Problem == "" && a.ServerID == view.Statement.Source.ServerID
	})
	a := &l.report.Archives[at] // statement has found it
	switch {
	case a.Admit == 0 && len(f.admit) == 0:
		return nil
	case a.Admit == 0:
		return cli.Usagef("--admit: version %d of the node policy already allows the recovering build; leave the flag out", a.NodePolicy)
	case len(f.admit) == 0 && f.currentPolicy == nil:
		return cli.Usagef("version %d of the node policy does not allow the recovering build, so the new epoch would not open. Recover with an allowed build, or pass this build's constraint to 'claviger cluster recover approve' with --admit", a.NodePolicy)
	}
	added, err := f.admitted()
	if err != nil {
		return err
	}
	view.Admits = &api.NodePolicyChange{Parent: a.NodePolicy, Constraints: slices.Concat(a.Constraints, added)}
	if f.currentPolicy != nil {
		view.Admits.Constraints = slices.Clone(f.currentPolicy)
	}
	slices.Sort(view.Admits.Constraints)
	view.Admits.Constraints = slices.Compact(view.Admits.Constraints)
	view.admin, err = api.NewAdmin(l.id, view.Statement.Epoch, a.Admit, view.Admits)
	return err
}

// addTerms makes the terms on which the other nodes come back, if the flags ask for any, and binds the statement to them.
func (f *recoverApproveFlags) addTerms(l *loaded, view *statementView) (err error) {
	source := l.report.Archive(view.Statement.Source.ServerID)
	if view.Terms, err = f.after.terms(view.Statement, source, l.operatorsOf(source)); err != nil || view.Terms == nil {
		return err
	}
	if view.terms, err = view.Terms.Marshal(); err == nil {
		view.Statement.BindTerms(view.terms)
	}
	return err
}

// checkAccepted requires a flag for each loss that the report shows. Lost entries may be accepted without such evidence, because only
// the operators know whether the archives are backup copies.
func (f *recoverApproveFlags) checkAccepted(old []api.OldServer, source *node.ArchiveReport) error {
	at := slices.IndexFunc(old, func(o api.OldServer) bool { return o.Fate == api.FateLost })
	switch {
	case at >= 0 && !f.acceptServers:
		return cli.Usagef("server %.16s of slot %s is lost and may still serve clients that have not seen the new epoch; accept this with --accept-lost-servers", old[at].ServerID, old[at].Slot)
	case at < 0 && f.acceptServers:
		return cli.Usagef("--accept-lost-servers: no server is listed as lost; to accept writes that the source lacks, use --accept-lost-entries")
	case !f.acceptEntries && isFromSnapshot(folderOf(f.report)):
		return errSnapshotLoses
	case source.Leaves != "" && !f.acceptEntries:
		return cli.Usagef("%s; choose another --source, or pass --accept-lost-entries to accept the loss of the writes that the source lacks", source.Leaves)
	}
	return nil
}

// everyServer stands for all that no flag names.
const everyServer = "all"

// fates says of each server what became of it.
func (f *recoverApproveFlags) fates(servers []node.ReportedServer) ([]api.OldServer, error) {
	said, rest := map[api.ID]string{}, ""
	for _, group := range []struct {
		fate  string
		names []string
	}{{api.FateStopped, f.stopped}, {api.FateDestroyed, f.destroyed}, {api.FateLost, f.lost}} {
		for _, name := range group.names {
			if name == everyServer {
				if rest != "" {
					return nil, cli.Usagef("\"all\" is given twice")
				}
				rest = group.fate
				continue
			}
			o, err := oldServer(servers, name)
			if err != nil {
				return nil, err
			}
			if before, twice := said[o.ServerID]; twice {
				return nil, cli.Usagef("%s is listed as both %s and %s", name, before, group.fate)
			}
			said[o.ServerID] = group.fate
		}
	}
	var list []api.OldServer
	for _, o := range servers {
		fate, ok := said[o.ServerID]
		switch {
		case ok:
		case o.Alive && rest != api.FateLost, o.Final && rest == "": // the enclave has the proof, or gets it
			fate = api.FateStopped
		default:
			fate = rest
		}
		if err := checkFate(o, fate); err != nil {
			return nil, err
		}
		list = append(list, api.OldServer{Slot: o.Slot, ServerID: o.ServerID, Fate: fate})
	}
	slices.SortFunc(list, func(a, b api.OldServer) int { return bytes.Compare(a.ServerID[:], b.ServerID[:]) })
	return list, nil
}

func checkFate(o node.ReportedServer, fate string) error {
	switch {
	case fate == "":
		return cli.Usagef("server %.16s of slot %s is not accounted for. Make sure that no old node is running except the survivors in the report, and pass --destroyed all. If you cannot, pass --lost all", o.ServerID, o.Slot)
	case fate == api.FateDestroyed && o.Alive && !o.Stopped:
		return cli.Usagef("server %.16s of slot %s has answered the enclave, so it is not destroyed: list it with --stopped to stop it", o.ServerID, o.Slot)
	case fate == api.FateStopped && !o.Final && !o.Alive:
		return cli.Usagef("there is no proof that server %.16s of slot %s has stopped: it does not answer, and the enclave lacks its final checkpoint. Provide the checkpoint, or list the server with --destroyed or --lost", o.ServerID, o.Slot)
	}
	return nil
}

var errOtherStatement = errors.New("the previous operators signed a statement that does not match your flags")

// sign gathers approvals of this very statement, adds those of the keys, and writes them.
func (f *recoverApproveFlags) sign(s *cli.Streams, l *loaded, raw []byte, view *statementView) error {
	operators := l.operatorsOf(l.report.Archive(view.Statement.Source.ServerID))
	signed := signatures{Operators: operators, Message: raw}
	admitted, terms := newCompanion(operators, view.admin), newCompanion(operators, view.terms)
	for _, name := range f.with {
		var brought node.RecoveryApprovals
		if err := readJSON(s, name, &brought); err != nil {
			return err
		}
		if !bytes.Equal(brought.Statement, raw) {
			return fmt.Errorf("%s: %w: %s", name, errOtherStatement, difference(brought.Statement, view.Statement))
		}
		if err := signed.Add(brought.Approvals...); err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
		policy, theirs := cmp.Or(brought.NodePolicy, &api.AdminRequest{}), cmp.Or(brought.Terms, &api.SignedAdmin{})
		if err := admitted.take(policy.Statement, policy.Approvals); err != nil {
			return fmt.Errorf("%s: %w: they allow another build: %w", name, errOtherStatement, err)
		}
		if err := terms.take(theirs.Statement, theirs.Approvals); err != nil {
			return fmt.Errorf("%s: %w: they name another join key or other machines: %w", name, errOtherStatement, err)
		}
	}
	for _, name := range f.keys {
		key, err := f.maySign(s, l, name, operators, raw, view.Statement)
		if err != nil {
			return err
		}
		if err := errors.Join(signed.Add(api.Approve(raw, key)...), admitted.sign(key), terms.sign(key)); err != nil {
			return err
		}
	}
	view.Approved = signed.Keys()
	brought := node.RecoveryApprovals{Statement: raw, Approvals: signed.List()}
	if view.admin != nil {
		brought.NodePolicy = &api.AdminRequest{Statement: view.admin, Approvals: admitted.List()}
	}
	if view.terms != nil {
		brought.Terms = &api.SignedAdmin{Statement: view.terms, Approvals: terms.List()}
	}
	out := answer{document: f.report, awaited: node.RecoveryApprovalsFile, out: f.out, got: len(brought.Approvals), needed: view.Needed, unit: "approvals", next: "operator"}
	var err error
	view.Out, err = out.write(brought)
	return err
}

// maySign returns a key that has signed no other statement for the epoch, and remembers this one beside it before there is a signature.
func (f *recoverApproveFlags) maySign(s *cli.Streams, l *loaded, name string, operators *api.Operators, raw []byte, st *api.RecoveryStatement) (ed25519.PrivateKey, error) {
	if name == "-" {
		return nil, cli.Usagef("--key -: the key must be in a file, because the signed epochs are recorded next to it")
	}
	key, err := keyOf(s, name, operators, "cluster")
	if err != nil {
		return nil, err
	}
	memory, r, err := f.checkMemory(s, l, name, raw, st)
	if err != nil {
		return nil, err
	}
	if err := memory.remember(name, r); err != nil {
		return nil, err
	}
	journal.RecordOperator(s, map[string]ed25519.PrivateKey{name: key}, journal.Entry{Cluster: l.id, Recovery: raw})
	return key, nil
}

// checkMemory refuses what a key must not sign. It returns the key's memory, and the entry to add.
func (f *recoverApproveFlags) checkMemory(s *cli.Streams, l *loaded, key string, raw []byte, st *api.RecoveryStatement) (*epochMemory, rememberedEpoch, error) {
	r := rememberedEpoch{ClusterID: l.id, Epoch: st.Epoch, Statement: sha256.Sum256(raw), NodePolicy: st.Source.NodePolicy, Enclave: st.Enclave}
	memory, err := readMemory(s, key)
	if err != nil {
		return nil, r, err
	}
	if err := memory.allow(r, st.Source.Epoch, f.ended); err != nil {
		return nil, r, fmt.Errorf("%s: %w; nothing was signed", key, err)
	}
	return memory, r, nil
}

// checkMemories checks all keys before the first one signs.
func (f *recoverApproveFlags) checkMemories(s *cli.Streams, l *loaded, raw []byte, st *api.RecoveryStatement) error {
	for _, key := range f.keys {
		if _, _, err := f.checkMemory(s, l, key, raw, st); err != nil {
			return err
		}
	}
	return nil
}

// difference says in what two statements differ, as far as a few words go.
func difference(raw []byte, ours *api.RecoveryStatement) string {
	theirs, err := api.ParseRecovery(raw)
	switch {
	case err != nil:
		return "theirs does not parse"
	case theirs.Enclave != ours.Enclave:
		return fmt.Sprintf("theirs is for enclave %.16s, this report is of %.16s", theirs.Enclave, ours.Enclave)
	case theirs.Epoch != ours.Epoch:
		return fmt.Sprintf("theirs opens epoch %d, yours epoch %d", theirs.Epoch, ours.Epoch)
	case theirs.Source != ours.Source:
		return fmt.Sprintf("theirs continues the archive of %.16s, yours that of %.16s", theirs.Source.ServerID, ours.Source.ServerID)
	case theirs.Accept != ours.Accept:
		return "they accept other losses"
	case slices.Equal(theirs.Servers(), ours.Servers()):
		return "they name another join key or other machines"
	}
	return "they account for the old servers differently"
}

func (v *statementView) write(w io.Writer) {
	table, st := cli.Rows{W: w}, v.Statement
	table.Add("cluster", "%s", st.ClusterID)
	table.Add("new epoch", "%d, root generation %d", st.Epoch, st.Generation)
	table.Add("continues", "server %s of epoch %d", st.Source.ServerID, st.Source.Epoch)
	table.Add("", "entry %d of term %d, %d key releases, node policy version %d", st.Source.Applied, st.Source.Term, st.Source.LogSize, st.Source.NodePolicy)
	table.Add("", "chain %s", st.Source.Chain)
	table.Add("in enclave", "%s, and in no other", st.Enclave)
	old := st.Servers()
	slices.SortStableFunc(old, func(a, b api.OldServer) int { return strings.Compare(a.Slot, b.Slot) })
	for _, o := range old {
		table.Add("old server", "%-8s  %-9s  %s", o.Slot, o.Fate, o.ServerID)
	}
	if st.AcceptsServers() {
		table.Add("ACCEPTED", "%s", api.AcceptServersSentence)
	}
	if st.AcceptsEntries() {
		table.Add("ACCEPTED", "%s", api.AcceptEntriesSentence)
	}
	if v.Admits != nil {
		table.Add("ALLOWS", "the recovering build: the node policy becomes version %d", v.Admits.Parent+1)
		for _, text := range v.Admits.Constraints {
			table.Add("", "%q", text)
			for _, warning := range warningsOf(text) {
				table.Add("", "%s", warning)
			}
		}
	}
	if v.Terms != nil {
		writeTerms(table, v.Terms)
	}
	table.Add("statement", "SHA-256 %s", v.SHA256)
	fmt.Fprintln(w)
	switch n := len(v.Approved); {
	case v.Out == "":
		fmt.Fprintf(w, "Nothing was signed, so nothing has changed. If the statement is correct, sign it with --key and --statement %.16s.\n", v.SHA256)
	case n < v.Needed:
		fmt.Fprintf(w, "Wrote %d of %d approvals to %s. The next operator adds theirs with --with %s.\n", n, v.Needed, v.Out, remedy.Path(v.Out))
	default:
		fmt.Fprintf(w, "Wrote %s to %s, which is enough. The enclave waits for %s next to its report.\n", cli.Count(n, "approval"), v.Out, node.RecoveryApprovalsFile)
	}
}
