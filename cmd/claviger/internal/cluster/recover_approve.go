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
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterspec"
	"github.com/claviger/claviger/cmd/claviger/internal/clusterstatus"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/claviger/internal/journal"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/internal/remedy"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/node"
)

// recoverApproveFlags are the flags of 'recover approve'. Its statement names the source, which is the archive that the new
// epoch continues, and the fate of each old server: stopped, destroyed or lost.
type recoverApproveFlags struct {
	recoverFlags
	rejoinTerms              termsFlags
	report, source, out      string
	reviewedHash             string // prefix of the hash of the statement that the operator has reviewed
	epoch                    uint64
	stopped, destroyed, lost []string
	acceptLostServers        bool // accept that lost servers may still be serving
	acceptLostEntries        bool // accept the loss of entries that the source does not have
	keys, with, journals     []string
	ended                    []string   // enclaves that the operator approved earlier, and that no longer run
	abandonRoot              uint64     // the epoch whose root secret may be given up
	signers                  ownerFlags // only 'recover approve' sets it
	proof                    *operatorsProof

	// 'cluster restore' sets this from the cluster folder.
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
that epoch's wrapped roots, the command refuses until you provide them or name the epoch with --abandon-root.

The command compares the source with the journals and with your cluster folder, which is the one that contains --node-policy
or else the report. It lists what may return, and refuses a history with a revoked node build, former operators or replaced
share keys.`,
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
	flags.BoolVar(&f.acceptLostServers, "accept-lost-servers", false, "accept that a --lost server may still be serving clients")
	flags.BoolVar(&f.acceptLostEntries, "accept-lost-entries", false, "accept that writes which the source lacks are lost; always give it for backup copies")
	flags.StringSliceVar(&f.ended, "ended", nil,
		"`enclave` (16 or more digits) that you approved for an earlier epoch and that no longer runs; required if the source predates that epoch")
	flags.Uint64Var(&f.abandonRoot, "abandon-root", 0, abandonRootHelp)
	flags.StringVar(&f.reviewedHash, "statement", "",
		"`hash` of the statement that you have read, as printed without --key, 16 or more digits of it; needed to sign")
	flags.StringArrayVar(&f.keys, "key", nil, "`file` with an operator's secret key")
	flags.StringArrayVar(&f.with, "with", nil, "`file` with approvals of other operators; may be repeated")
	flags.StringArrayVar(&f.journals, "journal", nil,
		"`file` of an operator's or approver's journal, which may reveal that the source is outdated; may be repeated")
	flags.StringVar(&f.out, "out", "", "`file` to write the approvals to")
	f.signers.registerIgnoreJournal(flags)
	f.rejoinTerms.register(flags)
	f.register(flags)
	return cmd
}

// statementView is the output of 'recover approve'. It shows everything that the operators sign.
type statementView struct {
	SHA256    string                 `json:"statement_sha256"`
	Statement *api.RecoveryStatement `json:"statement"`
	Needed    int                    `json:"signatures_needed"`
	Approved  []string               `json:"approved"`
	Out       string                 `json:"out,omitempty"`

	// Admits is the node policy of the new epoch. It is set only if the source's policy does not allow the recovering build.
	Admits          *api.NodePolicyChange `json:"admits,omitempty"`
	policyStatement []byte                // Admits, encoded as an operator statement

	Terms    *api.RecoveryTerms `json:"terms,omitempty"`
	rawTerms []byte             // Terms, encoded

	// The comparison with the operators' proof. It is not signed.
	MayReturn     []string `json:"may_return,omitempty"`
	rollback      rollback
	revokedBuilds []string
}

func (f *recoverApproveFlags) run(s *cli.Streams) error {
	if f.clusterID == "" {
		return cli.Usagef("--cluster-id is missing; specify your cluster, as your clients pin it")
	}
	if len(f.keys) > 0 && len(f.reviewedHash) < minHashDigits {
		return cli.Usagef("--key requires --statement: run the command without --key, review the statement, and pass at least %d digits of its hash",
			minHashDigits)
	}
	for _, key := range f.keys {
		// --out must not overwrite any of these. KEY.epochs is listed twice, because memoryFile resolves symbolic links.
		protected := slices.Concat([]string{key, memoryFile(key), key + ".epochs"}, journal.Paths(key), f.journals)
		if err := files.Keeps(f.out, protected); err != nil {
			return err
		}
	}

	verified, err := f.openReport(s, f.report)
	if err != nil {
		return err
	}
	f.signers.operatorKeys = f.keys
	f.proof, err = readProof(s, verified, f.findPolicyFile(verified.id), &f.signers, f.journals)
	if err != nil {
		return err
	}
	view, raw, err := f.prepareStatement(s, verified)
	if err != nil {
		return err
	}
	if f.reviewedHash != "" && !strings.HasPrefix(view.SHA256, f.reviewedHash) {
		return fmt.Errorf("%s: %w: %s", f.report, errNotReviewed, view.SHA256)
	}
	if len(f.keys)+len(f.with) == 0 {
		return s.Print(view, view.write)
	}

	if err := f.checkMemories(s, verified, raw, view.Statement); err != nil {
		return err
	}
	if err := f.checkAbandonedRoot(s, verified, view.Statement, "claviger cluster recover run DIR --on SLOT --again"); err != nil {
		return err
	}
	if err := view.checkRootsStaySafe(s, f.signers.ignoreJournal); err != nil {
		return err
	}
	if len(f.keys) > 0 && !s.JSON {
		connect.AnnounceCluster(s, verified.manifest.Name, verified.id, f.report)
	}
	if err := f.signAndWrite(s, verified, raw, view); err != nil {
		return err
	}
	return s.Print(view, view.write)
}

// findPolicyFile returns --node-policy, or else that file's path in the cluster folder that contains the report, or else "".
func (f *recoverApproveFlags) findPolicyFile(cluster api.ID) string {
	if f.policyFile != "" {
		return f.policyFile
	}
	dir := folderOfDocument(f.report)
	file, err := clusterfile.Read(filepath.Join(dir, manageapi.ClusterFile))
	if err != nil || file.ClusterID != cluster {
		return ""
	}
	return filepath.Join(dir, clusterspec.PolicyFile)
}

// prepareStatement builds the recovery statement from the flags and the report. It returns the statement both for display
// and in its encoded form.
func (f *recoverApproveFlags) prepareStatement(s *cli.Streams, verified *verifiedReport) (*statementView, []byte, error) {
	statement, err := f.buildStatement(verified)
	if err != nil {
		return nil, nil, err
	}
	source := verified.report.Archive(statement.Source.ServerID)
	operators := verified.operatorsOf(source)
	view := &statementView{Statement: statement, Needed: signaturesNeeded(operators), rollback: f.proof.compare(verified, source)}
	if err := view.checkLossIsAccepted(s, verified.report); err != nil {
		return nil, nil, err
	}
	if err := f.admitBuild(verified, view); err != nil {
		return nil, nil, err
	}
	if err := f.addTerms(verified, view); err != nil {
		return nil, nil, err
	}
	view.revokedBuilds = f.proof.revokedBuilds(verified, view)
	view.MayReturn = view.describeReturns(operators)
	raw, err := statement.Marshal()
	if err != nil {
		return nil, nil, err
	}
	// The hash that operators review also covers the node policy change, if any. The terms are already bound into raw.
	hash := sha256.Sum256(slices.Concat(raw, view.policyStatement))
	view.SHA256 = hex.EncodeToString(hash[:])
	return view, raw, nil
}

// checkLossIsAccepted requires --accept-lost-entries if the operators' proof is ahead of the source. But if the report lists a
// closed archive, which the enclave cannot decrypt yet, there is only a warning: the closed archive may still contain the
// missing entries, and --accept-lost-entries would discard them.
func (v *statementView) checkLossIsAccepted(s *cli.Streams, report *node.RecoveryReport) error {
	if v.rollback.reason == "" || v.Statement.AcceptsEntries() {
		return nil
	}
	if slices.ContainsFunc(report.Archives, func(a node.ArchiveReport) bool { return isClosedArchive(report, a) }) {
		s.Notice("warning: " + v.rollback.reason + "; unless a CLOSED archive is newer, run 'claviger repair' after the recovery")
		return nil
	}
	return cli.Usagef("the source is an outdated copy: %s of the cluster.\n"+
		"Recover from a newer archive, or add --accept-lost-entries and read the statement again.\n"+
		"If another operator has already signed without that flag, all sign again with a higher --epoch", v.rollback.reason)
}

// minHashDigits is the length of the shortest hex prefix that can identify a statement or an enclave.
const minHashDigits = 16

// errNotReviewed ends in mid-sentence, because the hash of the statement is appended to it.
var errNotReviewed = errors.New("the statement differs from the one that you reviewed, because the report was replaced or your flags differ. " +
	"Review it again without --key. Nothing was signed; the statement would have been")

// buildStatement derives the recovery statement from the flags and the report.
func (f *recoverApproveFlags) buildStatement(verified *verifiedReport) (*api.RecoveryStatement, error) {
	source, err := verified.sourceArchive(f.source)
	if err != nil {
		return nil, err
	}
	if source.Refused != "" {
		return nil, fmt.Errorf("that archive cannot be the source: %s", source.Refused)
	}
	st := &api.RecoveryStatement{
		Label:      api.RecoveryLabel,
		ClusterID:  verified.id,
		Epoch:      f.epoch,
		Generation: source.Generation + 1,
		Source:     source.Source(),
		Enclave:    verified.report.Enclave,
	}

	var newestEpoch uint64
	for _, a := range verified.report.Archives {
		newestEpoch = max(newestEpoch, a.Epoch)
	}
	if st.Epoch == 0 { // --epoch was not given
		st.Epoch = newestEpoch + 1
	}
	if st.Epoch <= newestEpoch {
		return nil, cli.Usagef("--epoch %d: epoch %d was already used; choose a higher one", st.Epoch, newestEpoch)
	}

	st.Old, err = f.assignFates(node.AccountFor(verified.report.Servers, source.Epoch))
	if err != nil {
		return nil, err
	}
	st.Accept = api.AcceptSentence(f.acceptLostServers, f.acceptLostEntries)
	return st, f.checkAccepted(st.Old, source)
}

// admitBuild adds a node policy change to view if the source's node policy does not allow the recovering build.
func (f *recoverApproveFlags) admitBuild(verified *verifiedReport, view *statementView) error {
	at := slices.IndexFunc(verified.report.Archives, func(a node.ArchiveReport) bool {
		return a.Problem == "" && a.ServerID == view.Statement.Source.ServerID
	})
	a := &verified.report.Archives[at] // the source; buildStatement has already found it, so at is valid
	// Admit is the sequence number that the policy change must have, or 0 if the recovering build needs no change.
	isAllowed := a.Admit == 0
	switch {
	case isAllowed && len(f.admit) == 0:
		return nil
	case isAllowed:
		return cli.Usagef("--admit: version %d of the node policy already allows the recovering build; leave the flag out", a.NodePolicy)
	case len(f.admit) == 0 && f.currentPolicy == nil:
		return cli.Usagef(
			"version %d of the node policy does not allow the recovering build, so the new epoch would not open. Recover with an allowed build, or pass this build's constraint to 'claviger cluster recover approve' with --admit",
			a.NodePolicy)
	}
	added, err := f.admittedConstraints()
	if err != nil {
		return err
	}
	view.Admits = &api.NodePolicyChange{Parent: a.NodePolicy, Constraints: slices.Concat(a.Constraints, added)}
	if f.currentPolicy != nil {
		view.Admits.Constraints = slices.Clone(f.currentPolicy)
	}
	slices.Sort(view.Admits.Constraints)
	view.Admits.Constraints = slices.Compact(view.Admits.Constraints)
	view.policyStatement, err = api.NewAdmin(verified.id, view.Statement.Epoch, a.Admit, view.Admits)
	return err
}

// addTerms adds the terms on which the other nodes rejoin, if the flags specify any, and binds the statement to them.
func (f *recoverApproveFlags) addTerms(verified *verifiedReport, view *statementView) (err error) {
	source := verified.report.Archive(view.Statement.Source.ServerID)
	view.Terms, err = f.rejoinTerms.buildTerms(view.Statement, source, verified.operatorsOf(source))
	if err != nil || view.Terms == nil {
		return err
	}
	view.rawTerms, err = view.Terms.Marshal()
	if err != nil {
		return err
	}
	view.Statement.BindTerms(view.rawTerms)
	return nil
}

// checkAccepted requires a flag for each loss that the report shows. It refuses --accept-lost-servers if no server is lost.
// But it never refuses --accept-lost-entries, because only the operators know whether the archives are backup copies.
func (f *recoverApproveFlags) checkAccepted(old []api.OldServer, source *node.ArchiveReport) error {
	firstLost := slices.IndexFunc(old, func(o api.OldServer) bool { return o.Fate == api.FateLost })
	hasLostServer := firstLost >= 0
	switch {
	case hasLostServer && !f.acceptLostServers:
		return cli.Usagef(
			"server %.16s of slot %s is lost and may still serve clients that have not seen the new epoch; accept this with --accept-lost-servers",
			old[firstLost].ServerID, old[firstLost].Slot)
	case !hasLostServer && f.acceptLostServers:
		return cli.Usagef("--accept-lost-servers: no server is listed as lost; to accept writes that the source lacks, use --accept-lost-entries")
	case !f.acceptLostEntries && isFromSnapshot(folderOfDocument(f.report)):
		return errSnapshotLosesWrites
	case source.Leaves != "" && !f.acceptLostEntries: // Leaves describes the entries that are lost with this source
		return cli.Usagef("%s; choose another --source, or pass --accept-lost-entries to accept the loss of the writes that the source lacks", source.Leaves)
	}
	return nil
}

// everyServer is the value of --stopped, --destroyed or --lost that stands for all servers that no flag names.
const everyServer = "all"

// assignFates declares each old server as stopped, destroyed or lost. The result is sorted by server id.
func (f *recoverApproveFlags) assignFates(servers []node.ReportedServer) ([]api.OldServer, error) {
	declared, defaultFate, err := f.parseFates(servers)
	if err != nil {
		return nil, err
	}
	var list []api.OldServer
	for _, o := range servers {
		fate, isDeclared := declared[o.ServerID]
		if !isDeclared {
			fate = impliedFate(o, defaultFate)
		}
		if err := checkFate(o, fate); err != nil {
			return nil, err
		}
		list = append(list, api.OldServer{Slot: o.Slot, ServerID: o.ServerID, Fate: fate})
	}
	slices.SortFunc(list, func(a, b api.OldServer) int { return bytes.Compare(a.ServerID[:], b.ServerID[:]) })
	return list, nil
}

// parseFates returns the fates that --stopped, --destroyed and --lost declare for individual servers. The default fate
// is that of the flag with the value everyServer, or "" if there is none.
func (f *recoverApproveFlags) parseFates(servers []node.ReportedServer) (declared map[api.ID]string, defaultFate string, err error) {
	groups := []struct {
		fate  string
		names []string
	}{
		{api.FateStopped, f.stopped},
		{api.FateDestroyed, f.destroyed},
		{api.FateLost, f.lost},
	}
	declared = map[api.ID]string{}
	for _, group := range groups {
		for _, name := range group.names {
			if name == everyServer {
				if defaultFate != "" {
					return nil, "", cli.Usagef("\"all\" is given twice")
				}
				defaultFate = group.fate
				continue
			}
			o, err := findOldServer(servers, name)
			if err != nil {
				return nil, "", err
			}
			if before, twice := declared[o.ServerID]; twice {
				return nil, "", cli.Usagef("%s is listed as both %s and %s", name, before, group.fate)
			}
			declared[o.ServerID] = group.fate
		}
	}
	return declared, defaultFate, nil
}

// impliedFate returns the fate of a server that no flag names individually. The result is "" if neither the report nor
// defaultFate settles it.
func impliedFate(o node.ReportedServer, defaultFate string) string {
	if o.Alive && defaultFate != api.FateLost {
		return api.FateStopped // the enclave will stop it, and obtain proof of that
	}
	if o.Final && defaultFate == "" {
		return api.FateStopped // its final checkpoint proves that it has stopped
	}
	return defaultFate
}

// checkFate returns an error if a server has no fate, or one that contradicts the report.
func checkFate(o node.ReportedServer, fate string) error {
	switch {
	case fate == "":
		return cli.Usagef(
			"server %.16s of slot %s is not accounted for. Make sure that no old node is running except the survivors in the report, and pass --destroyed all. If you cannot, pass --lost all",
			o.ServerID, o.Slot)
	case fate == api.FateDestroyed && o.Alive && !o.Stopped:
		return cli.Usagef("server %.16s of slot %s has answered the enclave, so it is not destroyed: list it with --stopped to stop it", o.ServerID, o.Slot)
	case fate == api.FateStopped && !o.Final && !o.Alive:
		return cli.Usagef(
			"there is no proof that server %.16s of slot %s has stopped: it does not answer, and the enclave lacks its final checkpoint. Provide the checkpoint, or list the server with --destroyed or --lost",
			o.ServerID, o.Slot)
	}
	return nil
}

var errOtherStatement = errors.New("the previous operators signed a statement that does not match your flags")

// recoverySignatures holds the signatures of a recovery statement, and of the two optional messages that are signed
// together with it.
type recoverySignatures struct {
	statement  signatures
	nodePolicy *companionSignatures
	terms      *companionSignatures
}

// addFromFile adds the approvals from another operator's file, which must be for exactly the same statement as ours.
func (r *recoverySignatures) addFromFile(theirs node.RecoveryApprovals, ours *api.RecoveryStatement) error {
	if !bytes.Equal(theirs.Statement, r.statement.Message) {
		return fmt.Errorf("%w: %s", errOtherStatement, describeRecoveryDifference(theirs.Statement, ours))
	}
	if err := r.statement.Add(theirs.Approvals...); err != nil {
		return err
	}
	policy := cmp.Or(theirs.NodePolicy, &api.AdminRequest{})
	if err := r.nodePolicy.addFromFile(policy.Statement, policy.Approvals); err != nil {
		return fmt.Errorf("%w: they allow another build: %w", errOtherStatement, err)
	}
	terms := cmp.Or(theirs.Terms, &api.SignedAdmin{})
	if err := r.terms.addFromFile(terms.Statement, terms.Approvals); err != nil {
		return fmt.Errorf("%w: they name another join key or other machines: %w", errOtherStatement, err)
	}
	return nil
}

// sign adds the approvals of key for all messages.
func (r *recoverySignatures) sign(key ed25519.PrivateKey) error {
	return errors.Join(
		r.statement.Add(api.Approve(r.statement.Message, key)...),
		r.nodePolicy.sign(key),
		r.terms.sign(key),
	)
}

// toApprovals returns the messages and their signatures in the format that the enclave reads.
func (r *recoverySignatures) toApprovals() node.RecoveryApprovals {
	approvals := node.RecoveryApprovals{Statement: r.statement.Message, Approvals: r.statement.List()}
	if r.nodePolicy.Message != nil {
		approvals.NodePolicy = &api.AdminRequest{Statement: r.nodePolicy.Message, Approvals: r.nodePolicy.List()}
	}
	if r.terms.Message != nil {
		approvals.Terms = &api.SignedAdmin{Statement: r.terms.Message, Approvals: r.terms.List()}
	}
	return approvals
}

// signAndWrite collects the statement's approvals from --with, adds those of --key, and writes them all to a file. The
// argument raw is the encoding of view.Statement. The signers and the file are recorded in view.
func (f *recoverApproveFlags) signAndWrite(s *cli.Streams, verified *verifiedReport, raw []byte, view *statementView) (err error) {
	operators := verified.operatorsOf(verified.report.Archive(view.Statement.Source.ServerID))
	signed := recoverySignatures{
		statement:  signatures{Operators: operators, Message: raw},
		nodePolicy: newCompanionSignatures(operators, view.policyStatement),
		terms:      newCompanionSignatures(operators, view.rawTerms),
	}
	for _, name := range f.with {
		var theirs node.RecoveryApprovals
		if err := readJSON(s, name, &theirs); err != nil {
			return err
		}
		if err := signed.addFromFile(theirs, view.Statement); err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
	}
	for _, name := range f.keys {
		key, err := f.readKeyAndRecordEpoch(s, verified, name, operators, raw, view.Statement)
		if err != nil {
			return err
		}
		if err := signed.sign(key); err != nil {
			return err
		}
	}

	view.Approved = signed.statement.Keys()
	approvals := signed.toApprovals()
	out := responseFile{
		document:    f.report,
		awaitedName: node.RecoveryApprovalsFile,
		out:         f.out,
		got:         len(approvals.Approvals),
		needed:      view.Needed,
		unit:        "approvals",
		nextPerson:  "operator",
	}
	view.Out, err = out.write(approvals)
	return err
}

// readKeyAndRecordEpoch reads an operator's key, and checks that it has signed no other statement for the epoch. It then
// records the statement in the key's journal and in KEY.epochs, the file that lists the epochs which the key has signed. The
// record therefore exists before any signature does.
func (f *recoverApproveFlags) readKeyAndRecordEpoch(
	s *cli.Streams, verified *verifiedReport, keyFile string, operators *api.Operators, raw []byte, st *api.RecoveryStatement,
) (ed25519.PrivateKey, error) {
	if keyFile == "-" {
		return nil, cli.Usagef("--key -: the key must be in a file, because the signed epochs are recorded next to it")
	}
	key, err := readKeyOfOperator(s, keyFile, operators, "cluster")
	if err != nil {
		return nil, err
	}
	memory, entry, err := f.checkMemory(s, verified, keyFile, raw, st)
	if err != nil {
		return nil, err
	}
	if err := memory.recordSignature(keyFile, entry); err != nil {
		return nil, err
	}
	journal.RecordOperator(s, map[string]ed25519.PrivateKey{keyFile: key}, journal.Entry{Cluster: verified.id, Recovery: raw})
	return key, nil
}

// checkMemory returns an error if the key's memory, which is its KEY.epochs file, forbids signing the statement. If
// signing is allowed, it returns the memory and the entry to add to it. The argument raw is the encoding of st.
func (f *recoverApproveFlags) checkMemory(
	s *cli.Streams, verified *verifiedReport, keyFile string, raw []byte, st *api.RecoveryStatement,
) (*epochMemory, rememberedEpoch, error) {
	entry := rememberedEpoch{
		ClusterID:  verified.id,
		Epoch:      st.Epoch,
		Statement:  sha256.Sum256(raw),
		NodePolicy: st.Source.NodePolicy,
		Enclave:    st.Enclave,
	}
	memory, err := readMemory(s, keyFile)
	if err != nil {
		return nil, entry, err
	}
	if err := memory.checkMaySign(entry, st.Source.Epoch, f.ended); err != nil {
		return nil, entry, fmt.Errorf("%s: %w; nothing was signed", keyFile, err)
	}
	return memory, entry, nil
}

// checkMemories calls checkMemory for all keys, so that none of them signs unless all of them may.
func (f *recoverApproveFlags) checkMemories(s *cli.Streams, verified *verifiedReport, raw []byte, st *api.RecoveryStatement) error {
	for _, key := range f.keys {
		if _, _, err := f.checkMemory(s, verified, key, raw, st); err != nil {
			return err
		}
	}
	return nil
}

// describeRecoveryDifference explains briefly how another operator's encoded statement differs from ours.
func describeRecoveryDifference(raw []byte, ours *api.RecoveryStatement) string {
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
	case slices.Equal(theirs.Servers(), ours.Servers()): // the fates agree too, so the difference is taken to be in the terms
		return "they name another join key or other machines"
	}
	return "they account for the old servers differently"
}

func (v *statementView) write(w io.Writer) {
	table := cli.Rows{W: w}
	st := v.Statement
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
	table.List("MAY RETURN", v.MayReturn)
	if v.Admits != nil {
		table.Add("ALLOWS", "the recovering build: the node policy becomes version %d", v.Admits.Parent+1)
		for _, text := range v.Admits.Constraints {
			table.Add("", "%q", text)
			for _, warning := range clusterstatus.WeaknessWarnings(text) {
				table.Add("", "%s", warning)
			}
		}
	}
	if v.Terms != nil {
		writeTerms(table, v.Terms)
	}
	table.Add("statement", "SHA-256 %s", v.SHA256)
	fmt.Fprintln(w)
	n := len(v.Approved)
	switch {
	case v.Out == "":
		fmt.Fprintf(w, "Nothing was signed, so nothing has changed. If the statement is correct, sign it with --key and --statement %.16s.\n", v.SHA256)
	case n < v.Needed:
		fmt.Fprintf(w, "Wrote %d of %d approvals to %s. The next operator adds theirs with --with %s.\n", n, v.Needed, v.Out, remedy.Path(v.Out))
	default:
		fmt.Fprintf(w, "Wrote %s to %s, which is enough. The enclave waits for %s next to its report.\n",
			cli.Count(n, "approval"), v.Out, node.RecoveryApprovalsFile)
	}
}
