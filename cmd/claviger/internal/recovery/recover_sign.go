package recovery

import (
	"bytes"
	"cmp"
	"crypto/ed25519"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"

	"github.com/claviger/claviger/cmd/claviger/internal/clusteradmin"
	"github.com/claviger/claviger/cmd/claviger/internal/journal"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/node"
)

// This file collects the operators' signatures of a recovery statement.

var errOtherStatement = errors.New("the previous operators signed a statement that does not match your flags")

// recoverySignatures holds the signatures of a recovery statement, and of the two optional messages that are signed
// together with it.
type recoverySignatures struct {
	statement  clusteradmin.Signatures
	nodePolicy *clusteradmin.CompanionSignatures
	terms      *clusteradmin.CompanionSignatures
}

// AddFromFile adds the approvals from another operator's file, which must be for exactly the same statement as ours.
func (r *recoverySignatures) addFromFile(theirs node.RecoveryApprovals, ours *api.RecoveryStatement) error {
	if !bytes.Equal(theirs.Statement, r.statement.Message) {
		return fmt.Errorf("%w: %s", errOtherStatement, describeRecoveryDifference(theirs.Statement, ours))
	}
	if err := r.statement.Add(theirs.Approvals...); err != nil {
		return err
	}
	policy := cmp.Or(theirs.NodePolicy, &api.AdminRequest{})
	if err := r.nodePolicy.AddFromFile(policy.Statement, policy.Approvals); err != nil {
		return fmt.Errorf("%w: they allow another build: %w", errOtherStatement, err)
	}
	terms := cmp.Or(theirs.Terms, &api.SignedAdmin{})
	if err := r.terms.AddFromFile(terms.Statement, terms.Approvals); err != nil {
		return fmt.Errorf("%w: they name another join key or other machines: %w", errOtherStatement, err)
	}
	return nil
}

// sign adds the approvals of key for all messages.
func (r *recoverySignatures) sign(key ed25519.PrivateKey) error {
	return errors.Join(
		r.statement.Add(api.Approve(r.statement.Message, key)...),
		r.nodePolicy.Sign(key),
		r.terms.Sign(key),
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

// newSignatures returns an empty collection for a statement. The argument raw is the encoding of view.Statement.
func newSignatures(verified *verifiedReport, raw []byte, view *statementView) *recoverySignatures {
	operators := verified.operatorsOf(verified.report.Archive(view.Statement.Source.ServerID))
	return &recoverySignatures{
		statement:  clusteradmin.Signatures{Operators: operators, Message: raw},
		nodePolicy: clusteradmin.NewCompanionSignatures(operators, view.policyStatement),
		terms:      clusteradmin.NewCompanionSignatures(operators, view.rawTerms),
	}
}

// signWithKeys adds the signatures of the keys in these files.
func (f *statementOptions) signWithKeys(s *cli.Streams, verified *verifiedReport, view *statementView, signed *recoverySignatures, keys []string) error {
	for _, name := range keys {
		key, err := f.readKeyAndRecordEpoch(s, verified, name, signed.statement.Operators, signed.statement.Message, view)
		if err != nil {
			return err
		}
		if err := signed.sign(key); err != nil {
			return err
		}
	}
	return nil
}

// signAndWrite collects the statement's approvals from --with, adds those of --key, and writes them all to a file. The
// argument raw is the encoding of view.Statement. The signers and the file are recorded in view.
func (f *recoverApproveFlags) signAndWrite(s *cli.Streams, verified *verifiedReport, raw []byte, view *statementView) (err error) {
	signed := newSignatures(verified, raw, view)
	for _, name := range f.with {
		var theirs node.RecoveryApprovals
		if err := readJSON(s, name, &theirs); err != nil {
			return err
		}
		if err := signed.addFromFile(theirs, view.Statement); err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
	}
	if err := f.signWithKeys(s, verified, view, signed, f.signers.operatorKeys); err != nil {
		return err
	}

	view.Approved = signed.statement.Keys()
	approvals := signed.toApprovals()
	out := clusteradmin.ResponseFile{
		Document:    f.report,
		AwaitedName: node.RecoveryApprovalsFile,
		Out:         f.out,
		Got:         len(approvals.Approvals),
		Needed:      view.Needed,
		Unit:        "approvals",
		NextPerson:  "operator",
	}
	view.Out, err = out.Write(approvals)
	return err
}

// readKeyAndRecordEpoch reads an operator's key, and checks that it has signed no other statement for the epoch. It then
// records the statement in the key's journal and in KEY.epochs, the file that lists the epochs which the key has signed. The
// record therefore exists before any signature does.
func (f *statementOptions) readKeyAndRecordEpoch(
	s *cli.Streams, verified *verifiedReport, keyFile string, operators *api.Operators, raw []byte, view *statementView,
) (ed25519.PrivateKey, error) {
	if keyFile == "-" {
		return nil, cli.Usagef("--key -: the key must be in a file, because the signed epochs are recorded next to it")
	}
	key, err := clusteradmin.ReadKeyOfOperator(s, keyFile, operators, "cluster")
	if err != nil {
		return nil, err
	}
	memory, entry, err := f.checkMemory(s, verified, keyFile, raw, view.Statement)
	if err != nil {
		return nil, err
	}
	if err := memory.recordSignature(keyFile, entry); err != nil {
		return nil, err
	}
	signed := journal.Entry{Cluster: verified.id, Recovery: raw, Machines: view.machineLists()}
	if view.section != nil {
		signed.Exceptions = view.section.Exceptions()
	}
	if err := journal.RecordOperator(s, map[string]ed25519.PrivateKey{keyFile: key}, signed); err != nil {
		return nil, err
	}
	return key, nil
}

// checkMemory returns an error if the key's memory, which is its KEY.epochs file, forbids signing the statement. If
// signing is allowed, it returns the memory and the entry to add to it. The argument raw is the encoding of st.
func (f *statementOptions) checkMemory(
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
func (f *statementOptions) checkMemories(s *cli.Streams, verified *verifiedReport, keys []string, raw []byte, st *api.RecoveryStatement) error {
	for _, key := range keys {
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
