package secretadmin

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"

	"github.com/claviger/claviger/cmd/claviger/internal/admin"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/claviger/internal/gate"
	"github.com/claviger/claviger/cmd/claviger/internal/journal"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/remedy"
	"github.com/claviger/claviger/internal/strictjson"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// request is a write or deletion of a secret that is collecting signatures. The cluster does not store pending
// requests, so approvers pass them to each other as files.
type request struct {
	write         api.SecretWrite
	statement     *govern.SecretStatement
	signers       []govern.Key // the keys that made write.Signatures
	policy        *api.Policy
	document      *govern.Document // the policy's current document
	versionExists bool             // the cluster has this version already, from this request or another
	warnings      gate.Warnings
	verdict       *gate.Verdict
	entry         journal.Entry // what recordInJournals has written
}

// newRequest parses a write, and checks that its ciphertext and its signatures match its statement.
func newRequest(write api.SecretWrite) (*request, error) {
	statement, err := govern.ParseSecret([]byte(write.Statement))
	if err != nil {
		return nil, err
	}
	ciphertextMatches := len(write.Ciphertext) == 0 // a deletion has none
	if !statement.Delete {
		ciphertextMatches = sha256.Sum256(write.Ciphertext) == statement.Ciphertext
	}
	if !ciphertextMatches {
		return nil, errors.New("its ciphertext is not the one that its statement names")
	}
	r := &request{write: write, statement: statement}
	r.write.Signatures = nil
	for _, signature := range write.Signatures {
		if err := r.addSignature(signature); err != nil {
			return nil, err
		}
	}
	return r, nil
}

// readRequest reads and checks a request file.
func readRequest(s *cli.Streams, file string) (*request, error) {
	raw, err := s.ReadText(file, 4*api.MaxSecretBody) // the limit allows for a file that was saved as UTF-16
	if err != nil {
		return nil, err
	}
	var write api.SecretWrite
	const maxDepth = 3
	err = strictjson.Decode(raw, maxDepth, &write)
	if err != nil || write.Statement == "" {
		// Omit err, because it could quote the file, and the user may have named a file with a secret by mistake.
		return nil, cli.Usagef("%s is not a valid request; 'claviger secret put --out' and 'claviger secret delete --out' write one", file)
	}
	r, err := newRequest(write)
	if err != nil {
		return nil, fmt.Errorf("%s is damaged or was altered: %w", file, err)
	}
	return r, nil
}

// addSignature verifies a signature of the statement and adds it to the request, unless the same key has signed already.
func (r *request) addSignature(signature []byte) error {
	key, err := govern.Verify([]byte(r.write.Statement), signature)
	if err != nil {
		return err
	}
	if !slices.ContainsFunc(r.signers, func(k govern.Key) bool { return k.Fingerprint() == key.Fingerprint() }) {
		r.signers = append(r.signers, key)
		r.write.Signatures = append(r.write.Signatures, signature)
	}
	return nil
}

func (r *request) secretPath() Path { return Path{r.statement.PolicyName, r.statement.Secret} }

func (r *request) statementHash() api.ID { return govern.Hash([]byte(r.write.Statement)) }

// currentPolicy returns a policy and its current document.
func currentPolicy(ctx context.Context, v *connect.View, nameOrID string) (*api.Policy, *govern.Document, error) {
	p, events, err := admin.Inspect(ctx, v, nameOrID)
	if err != nil {
		return nil, nil, connect.Unreached(err)
	}
	return &p, govern.InForce(events), nil
}

// passGate checks the request against its policy and the keys' journals. signAndSend acts on a refusal.
func (f *WriteFlags) passGate(ctx context.Context, v *connect.View, r *request) error {
	g, err := gate.Open(ctx, v, r.policy, gate.Signer{Streams: f.s, KeyFiles: f.keys})
	if err != nil {
		return err
	}
	r.verdict = g.CheckSecret(r.statement)
	r.warnings.Add(r.verdict.Warnings...)
	return nil
}

// checkAgainstCluster checks that a request from a file fits the cluster's current state. In particular, the policy
// name that the approver reads must belong to the policy ID that the statement applies to. If policyID is set, the
// policy is looked up by that ID instead of by name.
func (r *request) checkAgainstCluster(ctx context.Context, v *connect.View, policyID string) (err error) {
	st := r.statement
	if st.Cluster != v.Now.ClusterID {
		return fmt.Errorf("the request is for cluster %s, but this is cluster %s; specify the right one with --cluster", st.Cluster, v.Now.ClusterID)
	}
	var p *api.Policy
	p, r.document, err = currentPolicy(ctx, v, cmp.Or(policyID, st.PolicyName))
	if err != nil {
		return err
	}

	// Drafting a deletion changes nothing, and reveals the epoch and the secret's next version.
	probe, err := v.Client.DraftDeletion(ctx, p.ID, st.Secret, v.Target.Now())
	if err != nil {
		return connect.Unreached(err)
	}
	next, err := govern.ParseSecret([]byte(probe.Statement))
	if err != nil {
		return err
	}
	currentVersion := next.Version - 1
	switch {
	case st.Policy != p.ID:
		return fmt.Errorf("the request names %s, but has the id of another policy; do not sign it", st.PolicyName)
	case st.Epoch != next.Epoch:
		return fmt.Errorf("the request is from epoch %d, but a recovery has begun epoch %d; make a new request", st.Epoch, next.Epoch)
	case st.Version != next.Version && st.Version != currentVersion: // the request itself may have written the current version
		return fmt.Errorf("the request is for version %d, and %s is at version %d; make a new request", st.Version, r.secretPath(), currentVersion)
	case !st.Open(v.Target.Now()):
		return fmt.Errorf("the request's expiry date %s has passed or is too far away; make a new request", st.Expires)
	}
	r.versionExists = st.Version < next.Version
	r.policy = p
	return nil
}

// missingApprovals returns how many more approvers must sign. It fails if a signer is neither a writer nor an approver.
func (r *request) missingApprovals() (uint64, error) {
	var keys [][]byte
	for _, key := range r.signers {
		_, isApprover := r.document.Approvers.Find(key.Wire)
		if !isApprover && !r.document.IsWriter(key.Wire) {
			return 0, errorWithCode(admin.CodeNotAuthorized,
				"nothing was changed: the key %s is neither a writer nor an approver of %s", key.Fingerprint(), r.document.Policy)
		}
		keys = append(keys, key.Wire)
	}
	if r.document.MayWrite(keys) == nil {
		return 0, nil
	}
	// One writer would have been enough, so all the signers are approvers, and there are fewer than the threshold.
	return r.document.Approvers.Threshold - uint64(len(keys)), nil
}

// signAndSend signs the request with each --key, and returns its state. If submit is true, it also saves the request to
// the request file, if there is one, and sends it to the cluster if it has enough signatures.
func (f *WriteFlags) signAndSend(ctx context.Context, r *request, submit bool) (*report, error) {
	cleared, err := r.verdict.Clearance()
	if err != nil {
		return nil, err
	}
	for _, key := range f.keys {
		if err := f.cluster.OpenAndAnnounceSigning(); err != nil {
			return nil, err
		}
		signature, err := gate.Sign(ctx, f.s, key, cleared)
		if err != nil {
			return nil, err
		}
		if err := r.addSignature(signature); err != nil {
			return nil, err
		}
	}

	missing, err := r.missingApprovals()
	switch {
	case err != nil:
		return nil, err
	case missing > 0 && r.versionExists:
		return nil, fmt.Errorf("%s has a version %d already; if it is not from a copy of this request, make a new request", r.secretPath(), r.statement.Version)
	case missing > 0 && f.out == "":
		return nil, errorWithCode(admin.CodeNotAuthorized,
			"nothing was changed: %s needs a writer or %d approvers, and %d signed. Give more --key, or write a request for the others with --out request.json",
			r.document.Policy, r.document.Approvers.Threshold, len(r.signers))
	}

	if len(f.keys) > 0 {
		if err := f.recordInJournals(ctx, r); err != nil {
			return nil, err
		}
	}
	if submit && f.out != "" {
		if err := r.save(f.out); err != nil {
			return nil, err
		}
	}
	done := submit && missing == 0
	if done {
		if err := f.send(ctx, r); err != nil {
			return nil, err
		}
	}
	return r.newReport(f.out, f.cluster.SameCluster(), missing, done), nil
}

// printReport prints the result of signAndSend, or passes its error on.
func (f *WriteFlags) printReport(out *report, err error) error {
	if err != nil {
		return err
	}
	return f.s.Print(out, func(w io.Writer) { out.printText(w, f.s.Err) })
}

// recordInJournals appends the signed statement, without the ciphertext, to the journals of the signing keys, so that it can
// be repeated after a recovery.
func (f *WriteFlags) recordInJournals(ctx context.Context, r *request) error {
	return f.cluster.WithCompliantMember(ctx, func(ctx context.Context, v *connect.View) error {
		paths := journal.PathsToWrite(f.s, f.keys...)
		entry := journal.At(&v.Now, v.Target.Now())
		journal.SaveHistory(f.s, paths, entry, &v.Now, r.policy)
		entry.Policy = r.statement.Policy
		entry.Secret = r.write.Statement
		entry.Signatures = r.write.Signatures
		r.entry = entry
		if err := journal.Record(paths, r.entry); err != nil {
			return fmt.Errorf("nothing was sent: %w", err)
		}
		return nil
	})
}

func (r *request) save(file string) error {
	text, err := json.MarshalIndent(r.write, "", "  ")
	if err != nil {
		return err
	}
	return files.Replace(file, append(text, '\n'))
}

// send submits the request to the cluster. It records a refusal in the journals, or else the index in the Raft log, by
// which a restore can tell that it has lost this write.
func (f *WriteFlags) send(ctx context.Context, r *request) error {
	return f.cluster.WithCompliantMember(ctx, func(ctx context.Context, v *connect.View) error {
		stored, err := v.Client.WriteSecret(ctx, r.write)
		r.entry.Refused = journal.IsRefusal(err)
		r.entry.Index = stored.Index
		if r.entry.Refused || stored.Index > 0 {
			journal.Append(f.s, journal.Paths(f.keys...), r.entry)
		}
		problem, answered := errors.AsType[*api.Problem](err)
		isFinal := answered && problem.Status < http.StatusInternalServerError && ctx.Err() == nil
		if err != nil && !isFinal {
			return errorWithCode(admin.CodeOutcomeUnknown, "%w; the cluster may have taken version %d: see 'claviger secret show %s'",
				connect.Unreached(err), r.statement.Version, r.secretPath())
		}
		return err
	})
}

// report describes the state of a request. It is the result of 'put', 'delete' and 'approve'.
type report struct {
	Secret    string        `json:"secret"`
	Policy    api.ID        `json:"policy"`
	Version   uint64        `json:"version"`
	Delete    bool          `json:"delete,omitempty"`
	Format    string        `json:"format,omitempty"`
	Size      int           `json:"size,omitempty"`
	Statement api.ID        `json:"statement"` // the hash of the statement
	Expires   string        `json:"expires"`
	Signed    []string      `json:"signed,omitempty"` // the fingerprints of the signers
	Done      bool          `json:"done"`
	Missing   uint64        `json:"missing,omitempty"` // the number of signatures that are still needed
	File      string        `json:"file,omitempty"`
	Notes     []string      `json:"notes,omitempty"` // the texts of the warnings
	Warnings  gate.Warnings `json:"warnings"`
	Next      string        `json:"next"`

	document *govern.Document
}

// newReport describes the request. sameCluster holds the flags that make a suggested command use this cluster, missing
// is the number of approvals that are still needed, and done means that the cluster has accepted the request.
func (r *request) newReport(file, sameCluster string, missing uint64, done bool) *report {
	st := r.statement
	out := &report{
		Secret:    r.secretPath().String(),
		Policy:    st.Policy,
		Version:   st.Version,
		Delete:    st.Delete,
		Format:    st.Format,
		Size:      max(0, len(r.write.Ciphertext)-api.SecretOverhead),
		Statement: r.statementHash(),
		Expires:   st.Expires,
		Done:      done,
		Missing:   missing,
		File:      file,
		Notes:     r.warnings.TextsBeyond(nil),
		Warnings:  append(gate.Warnings{}, r.warnings...),
		document:  r.document,
	}
	for _, key := range r.signers {
		out.Signed = append(out.Signed, key.Fingerprint())
	}
	switch {
	case done && r.versionExists:
		out.Next = "The cluster has already applied this request. Nothing was changed."
	case done && st.Delete:
		out.Next = "The secret is deleted. Programs that have read it still know it."
	case done:
		out.Next = "The secret is stored."
	case missing > 0:
		out.Next = fmt.Sprintf("Nothing has changed yet. Approvals still needed: %d. To approve: claviger secret approve %s --proposal %s%s --key …",
			missing, remedy.Path(file), out.Statement, sameCluster)
	case r.versionExists:
		out.Next = fmt.Sprintf("It has all signatures, and the cluster has a version %d already.", st.Version)
	default:
		out.Next = fmt.Sprintf("It has all signatures, but was not sent: claviger secret approve %s --send%s", remedy.Path(file), sameCluster)
	}
	return out
}

func (r *report) printText(w, notes io.Writer) {
	table := cli.Rows{W: w}
	table.Add("secret", "%s", r.Secret)
	if r.Delete {
		table.Add("version", "%d, which deletes the secret", r.Version)
	} else {
		table.Add("version", "%d, %s", r.Version, DescribeContent(r.Format, r.Size))
	}
	if !r.Done {
		table.Add("statement", "%s", r.Statement)
		table.Add("valid until", "%s", r.Expires)
	}
	for _, fingerprint := range r.Signed {
		table.Add("signed by", "%s", SignerText(r.document, fingerprint))
	}
	if len(r.Signed) == 0 {
		table.Add("signed by", "NOBODY: anybody can make such a request, so compare the statement's hash with its author")
	}
	fmt.Fprintf(w, "\n%s\n", r.Next)
	printWarnings(notes, r.Warnings)
}

func printWarnings(w io.Writer, warnings gate.Warnings) {
	for _, warning := range warnings {
		label := "warning"
		if warning.Code == gate.WarnSecretValue {
			label = "note"
		}
		fmt.Fprintf(w, "%s: %s\n", label, cli.Plain(warning.Text))
	}
}

// DescribeContent describes a secret's value by its format and size.
func DescribeContent(format string, size int) string {
	if format == api.SecretFields {
		return fmt.Sprintf("fields of %d bytes", size)
	}
	return fmt.Sprintf("%d bytes", size)
}

// SignerText returns a key's fingerprint, followed by the key's comment in the policy document, if it has one.
func SignerText(d *govern.Document, fingerprint string) string {
	for _, text := range slices.Concat(d.Writers, d.Approvers.Keys) {
		if key, err := govern.ParseKey(text); err == nil && key.Fingerprint() == fingerprint && key.Comment != "" {
			return fingerprint + " " + key.Comment
		}
	}
	return fingerprint
}
