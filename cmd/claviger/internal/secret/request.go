package secret

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/claviger/internal/journal"
	"github.com/claviger/claviger/cmd/claviger/internal/policy"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/remedy"
	"github.com/claviger/claviger/internal/strictjson"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// request is a write that collects its signatures. The cluster keeps no such thing, so it travels as a file.
type request struct {
	write     api.SecretWrite
	statement *govern.SecretStatement
	signers   []govern.Key     // of write.Signatures
	document  *govern.Document // in force
	taken     bool             // the cluster has this version already, from this request or another
	notes     []string
	entry     journal.Entry
}

// newRequest checks that the parts of a write belong together.
func newRequest(write api.SecretWrite) (*request, error) {
	statement, err := govern.ParseSecret([]byte(write.Statement))
	if err != nil {
		return nil, err
	}
	if (statement.Delete && len(write.Ciphertext) > 0) || (!statement.Delete && sha256.Sum256(write.Ciphertext) != statement.Ciphertext) {
		return nil, errors.New("its ciphertext is not the one that its statement names")
	}
	r := &request{write: write, statement: statement}
	r.write.Signatures = nil
	for _, signature := range write.Signatures {
		if err := r.add(signature); err != nil {
			return nil, err
		}
	}
	return r, nil
}

func readRequest(s *cli.Streams, file string) (*request, error) {
	raw, err := s.ReadText(file, 4*api.MaxSecretBody) // it may be in UTF-16
	if err != nil {
		return nil, err
	}
	var write api.SecretWrite
	if strictjson.Decode(raw, 3, &write) != nil || write.Statement == "" { // the cause could quote a secret's file
		return nil, cli.Usagef("%s is not a valid request; 'claviger secret put --out' and 'claviger secret delete --out' write one", file)
	}
	r, err := newRequest(write)
	if err != nil {
		return nil, fmt.Errorf("%s is damaged or was altered: %w", file, err)
	}
	return r, nil
}

// add keeps one signature of each key.
func (r *request) add(signature []byte) error {
	key, err := govern.Verify([]byte(r.write.Statement), signature)
	if err != nil {
		return err
	}
	if !slices.ContainsFunc(r.signers, func(k govern.Key) bool { return k.Fingerprint() == key.Fingerprint() }) {
		r.signers, r.write.Signatures = append(r.signers, key), append(r.write.Signatures, signature)
	}
	return nil
}

func (r *request) path() path { return path{r.statement.PolicyName, r.statement.Secret} }

func (r *request) hash() api.ID { return govern.Hash([]byte(r.write.Statement)) }

// inForce returns the id of a policy, and its document.
func inForce(ctx context.Context, v *connect.View, which string) (api.ID, *govern.Document, error) {
	p, events, err := policy.Inspect(ctx, v, which)
	if err != nil {
		return api.ID{}, nil, connect.Unreached(err)
	}
	return p.ID, govern.InForce(events), nil
}

// compare checks a request from a file against the cluster, so that people see the policy's real name before they sign.
func (r *request) compare(ctx context.Context, v *connect.View, policyID string) (err error) {
	st := r.statement
	if st.Cluster != v.Now.ClusterID {
		return fmt.Errorf("the request is for cluster %s, but this is cluster %s; specify the right one with --cluster", st.Cluster, v.Now.ClusterID)
	}
	var id api.ID
	if id, r.document, err = inForce(ctx, v, cmp.Or(policyID, st.PolicyName)); err != nil {
		return err
	}
	probe, err := v.Client.DraftDeletion(ctx, id, st.Secret, v.Target.Now()) // a draft tells the next version, and changes nothing
	if err != nil {
		return connect.Unreached(err)
	}
	next, err := govern.ParseSecret([]byte(probe.Statement))
	switch {
	case err != nil:
		return err
	case st.Policy != id:
		return fmt.Errorf("the request names %s, but has the id of another policy; do not sign it", st.PolicyName)
	case st.Epoch != next.Epoch:
		return fmt.Errorf("the request is from epoch %d, but a recovery has begun epoch %d; make a new request", st.Epoch, next.Epoch)
	case st.Version != next.Version && st.Version != next.Version-1:
		return fmt.Errorf("the request is for version %d, and %s is at version %d; make a new request", st.Version, r.path(), next.Version-1)
	case !st.Open(v.Target.Now()):
		return fmt.Errorf("the request's expiry date %s has passed or is too far away; make a new request", st.Expires)
	}
	r.taken = st.Version < next.Version
	return nil
}

// missing returns how many approvers must still sign.
func (r *request) missing() (uint64, error) {
	var keys [][]byte
	for _, key := range r.signers {
		if _, approves := r.document.Approvers.Find(key.Wire); !approves && !r.document.IsWriter(key.Wire) {
			return 0, fmt.Errorf("nothing was changed: the key %s is neither a writer nor an approver of %s", key.Fingerprint(), r.document.Policy)
		}
		keys = append(keys, key.Wire)
	}
	if r.document.MayWrite(keys) == nil {
		return 0, nil
	}
	return r.document.Approvers.Threshold - uint64(len(keys)), nil
}

// advance signs a request, saves it, and sends it if it has all signatures. Without act, it only shows the request.
func (f *writeFlags) advance(ctx context.Context, r *request, act bool) error {
	for _, key := range f.keys {
		signature, err := policy.Sign(ctx, f.s, key, []byte(r.write.Statement))
		if err == nil {
			err = r.add(signature)
		}
		if err != nil {
			return err
		}
	}
	missing, err := r.missing()
	switch {
	case err != nil:
		return err
	case missing > 0 && r.taken:
		return fmt.Errorf("%s has a version %d already; if it is not from a copy of this request, make a new request", r.path(), r.statement.Version)
	case missing > 0 && f.out == "":
		return fmt.Errorf("nothing was changed: %s needs a writer or %d approvers, and %d signed. Give more --key, or write a request for the others with --out request.json",
			r.document.Policy, r.document.Approvers.Threshold, len(r.signers))
	}
	if len(f.keys) > 0 {
		if err := f.record(ctx, r); err != nil {
			return err
		}
	}
	if act && f.out != "" {
		if err := r.save(f.out); err != nil {
			return err
		}
	}
	done := act && missing == 0
	if done {
		if err := f.send(ctx, r); err != nil {
			return err
		}
	}
	out := r.report(f.out, missing, done)
	return f.s.Print(out, func(w io.Writer) { out.write(w, f.s.Err) })
}

// record writes the statement to the journals, without the ciphertext. It refuses a new value while a lost revocation is missing.
func (f *writeFlags) record(ctx context.Context, r *request) error {
	return f.cluster.Believe(ctx, func(ctx context.Context, v *connect.View) error {
		paths, at := journal.PathsToWrite(f.s, f.keys...), journal.At(&v.Now, v.Target.Now())
		if p := policy.SaveHistory(ctx, f.s, v, paths, at, r.statement.Policy); !r.statement.Delete {
			if err := policy.CheckDocument(f.s, v, f.keys, p); err != nil {
				return err
			}
		}
		at.Policy, at.Secret, at.Signatures = r.statement.Policy, r.write.Statement, r.write.Signatures
		r.entry = at
		journal.Append(f.s, paths, r.entry)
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

func (f *writeFlags) send(ctx context.Context, r *request) error {
	return f.cluster.Believe(ctx, func(ctx context.Context, v *connect.View) error {
		_, err := v.Client.WriteSecret(ctx, r.write)
		if r.entry.Refused = journal.IsRefusal(err); r.entry.Refused {
			journal.Append(f.s, journal.Paths(f.keys...), r.entry)
		}
		if err != nil && ctx.Err() != nil {
			return fmt.Errorf("%w; the cluster may have taken version %d: see 'claviger secret show %s'", connect.Unreached(err), r.statement.Version, r.path())
		}
		return err
	})
}

// report is the state of a request, for people and as JSON.
type report struct {
	Secret    string   `json:"secret"`
	Policy    api.ID   `json:"policy"`
	Version   uint64   `json:"version"`
	Delete    bool     `json:"delete,omitempty"`
	Format    string   `json:"format,omitempty"`
	Size      int      `json:"size,omitempty"`
	Statement api.ID   `json:"statement"` // its hash
	Expires   string   `json:"expires"`
	Signed    []string `json:"signed,omitempty"` // fingerprints
	Done      bool     `json:"done"`
	Missing   uint64   `json:"missing,omitempty"` // signatures
	File      string   `json:"file,omitempty"`
	Notes     []string `json:"notes,omitempty"`
	Next      string   `json:"next"`

	document *govern.Document
}

func (r *request) report(file string, missing uint64, done bool) *report {
	st := r.statement
	out := &report{Secret: r.path().String(), Policy: st.Policy, Version: st.Version, Delete: st.Delete, Format: st.Format,
		Size: max(0, len(r.write.Ciphertext)-api.SecretOverhead), Statement: r.hash(), Expires: st.Expires,
		Done: done, Missing: missing, File: file, Notes: r.notes, document: r.document}
	for _, key := range r.signers {
		out.Signed = append(out.Signed, key.Fingerprint())
	}
	switch {
	case done && r.taken:
		out.Next = "The cluster has already applied this request. Nothing was changed."
	case done && st.Delete:
		out.Next = "The secret is deleted. Programs that have read it still know it."
	case done:
		out.Next = "The secret is stored."
	case missing > 0:
		out.Next = fmt.Sprintf("Nothing has changed yet. Approvals still needed: %d. To approve: claviger secret approve %s --proposal %s --key …", missing, remedy.Path(file), out.Statement)
	case r.taken:
		out.Next = fmt.Sprintf("It has all signatures, and the cluster has a version %d already.", st.Version)
	default:
		out.Next = fmt.Sprintf("It has all signatures, but was not sent: claviger secret approve %s --send", remedy.Path(file))
	}
	return out
}

func (r *report) write(w, notes io.Writer) {
	table := cli.Rows{W: w}
	table.Add("secret", "%s", r.Secret)
	if r.Delete {
		table.Add("version", "%d, which deletes the secret", r.Version)
	} else {
		table.Add("version", "%d, %s", r.Version, content(r.Format, r.Size))
	}
	if !r.Done {
		table.Add("statement", "%s", r.Statement)
		table.Add("valid until", "%s", r.Expires)
	}
	for _, fingerprint := range r.Signed {
		table.Add("signed by", "%s", signerText(r.document, fingerprint))
	}
	if len(r.Signed) == 0 {
		table.Add("signed by", "NOBODY: anybody can make such a request, so compare the statement's hash with its author")
	}
	fmt.Fprintf(w, "\n%s\n", r.Next)
	for _, note := range r.Notes {
		fmt.Fprintf(notes, "note: %s\n", cli.Plain(note))
	}
}

func content(format string, size int) string {
	if format == api.SecretFields {
		return fmt.Sprintf("fields of %d bytes", size)
	}
	return fmt.Sprintf("%d bytes", size)
}

// signerText adds to a fingerprint the name that the document has for the key.
func signerText(d *govern.Document, fingerprint string) string {
	for _, text := range slices.Concat(d.Writers, d.Approvers.Keys) {
		if key, err := govern.ParseKey(text); err == nil && key.Fingerprint() == fingerprint && key.Comment != "" {
			return fingerprint + " " + key.Comment
		}
	}
	return fingerprint
}
