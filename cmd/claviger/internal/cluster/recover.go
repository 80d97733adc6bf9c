package cluster

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterspec"
	"github.com/claviger/claviger/cmd/claviger/internal/collateral"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/userinput"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/node"
)

func clusterRecoverCommand(s *cli.Streams) *cobra.Command {
	cmd := cli.Group("recover", "Run the single steps of a recovery",
		recoverRunCommand(s), recoverReturnCommand(s), recoverInspectCommand(s), recoverApproveCommand(s))
	cmd.Long = `These are the single steps of a recovery, for special cases. 'claviger cluster restore' does all of them.

A running cluster holds its root secrets in its nodes' memory. If it loses its quorum, the operators must recover it. A
new enclave, started with 'clavigerd --recover', reads the old nodes' archives and opens a new epoch with a new root
generation. Existing keys do not change.

If old nodes are still running, list them in recovery.survivors and skip step 1. The survivor that the operators choose
as the source in step 3 stops permanently and transfers its root secrets to the new enclave.

  1. The enclave writes ` + node.RecoveryRequestFile + `. Operators verify it and encrypt their recovery shares to it ('return').
  2. The enclave decrypts and compares the archives, and writes ` + node.RecoveryReportFile + ` ('inspect').
  3. A majority of the operators, and at least the threshold, sign which archive to continue from and what
     happened to each old server ('approve').
  4. The enclave checks that no receipt or final checkpoint is newer than that archive, and opens the epoch.
  5. Start the other nodes as usual.

For nodes without a shell, 'run' starts the enclave and transfers these files over the network.

Archives are encrypted and hash-chained, so they cannot be forged, but a host can present outdated copies.
To detect such a rollback, provide every available archive and your clients' latest key release receipts.`
	return cmd
}

// recoverFlags are common to all three steps.
type recoverFlags struct {
	clusterID   string // what the operator means to recover
	constraints []string
	policyFile  string
	admit       []string // a build that no policy names yet
	bundle      string   // collateral of the operator's own
	trust       collateral.TrustFlags

	named api.NodePolicy // by the flags, once judge has run; version 0 for --constraint
}

func (f *recoverFlags) register(flags *pflag.FlagSet) {
	flags.StringVar(&f.clusterID, "cluster-id", "", "`id` of your cluster, as your clients pin it; needed to sign or to return a share")
	flags.StringArrayVar(&f.constraints, "constraint", nil, "`constraint` of the current node policy, where it has changed since the genesis; may be repeated")
	flags.StringVar(&f.policyFile, "node-policy", "", "`file` node-policy.json from your own copy of the cluster's folder, in place of --constraint")
	flags.StringArrayVar(&f.admit, "admit", nil, "`constraint` of a newer build that runs the recovery, to add to the node policy; verify it first; may be repeated")
	flags.StringVar(&f.bundle, "bundle", "", "collateral bundle for verifying the enclave's platform; required if the supplied collateral is older than three days")
	f.trust.Register(flags)
	f.trust.RegisterSim(flags)
}

// admitted returns the constraints of --admit. They become new lines of the node policy, and their enclaves get shares.
func (f *recoverFlags) admitted() ([]string, error) {
	lines, err := nodeConstraints("--admit", f.admit)
	if err != nil {
		return nil, err
	}
	for _, line := range lines {
		if err := checkNewLine(line); err != nil {
			return nil, err
		}
	}
	return lines, nil
}

// nodePolicy is what the operator says is in force; nil means the manifest's.
func (f *recoverFlags) nodePolicy() ([]string, error) {
	return nodeConstraints("--constraint", f.constraints)
}

// nodeConstraints reads constraints that name code of nodes.
func nodeConstraints(flag string, texts []string) ([]string, error) {
	var list []string
	for _, text := range texts {
		c, err := userinput.ParseConstraint(flag, text)
		if err != nil {
			return nil, err
		}
		if _, governed := c.Governed(); governed || c.Insecure() {
			return nil, cli.Usagef("%s %q cannot be used in a node policy: it must identify code and exclude debug enclaves, whose host can read their memory", flag, text)
		}
		list = append(list, c.String())
	}
	return list, nil
}

// checkCluster compares what a file is about with what the operator means.
func (f *recoverFlags) checkCluster(file string, id api.ID) error {
	same, err := meant(f.clusterID, id)
	if err == nil && !same {
		err = fmt.Errorf("%s belongs to cluster %s, not yours: somebody has put another file here", file, id)
	}
	return err
}

// meant reports whether an operator who names a cluster means this one; no name is for any. It takes the whole id only: a host can found
// clusters until two ids begin alike, and put the file of one in the place of the other.
func meant(clusterID string, id api.ID) (bool, error) {
	if clusterID == "" {
		return true, nil
	}
	want, err := api.ParseID(clusterID)
	if err != nil {
		return false, cli.Usagef("--cluster-id %s: write all %d digits of the id that you have read, in lower case", clusterID, 2*len(id))
	}
	return want == id, nil
}

func recoverInspectCommand(s *cli.Streams) *cobra.Command {
	var f recoverFlags
	var report string
	cmd := &cobra.Command{
		Use: "inspect", Short: "Show what a recovering enclave has found in the archives",
		Long: `Verifies and shows the report of a recovering enclave. For each archive, it lists the epoch, last index and term, chain
head, transparency log size and node policy version. It also shows which archives are newest, behind or diverged, and
which servers 'approve' must account for. The quote must verify under the root of trust (Intel's, unless you pass
--root), be bound to this report, and satisfy the node policy.`,
		Example: "  claviger cluster recover inspect --report recovery-report.json",
		Args:    cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error {
			l, err := f.open(s, report)
			if err != nil {
				return err
			}
			return s.Print(l.view, l.view.write)
		},
	}
	cmd.Flags().StringVar(&report, "report", "", "`file` that the recovering enclave wrote")
	f.register(cmd.Flags())
	return cmd
}

// loaded is a report that was verified.
type loaded struct {
	report   *node.RecoveryReport
	manifest *api.Manifest
	id       api.ID
	view     *recoveryView
	judge    node.Judge // that has verified it
}

// recoveryView is a verified report in words.
type recoveryView struct {
	ClusterID string `json:"cluster_id"`
	Name      string `json:"name"`
	Threshold int    `json:"signatures_needed"`
	Operators int    `json:"operators"`
	Simulated bool   `json:"simulated"`
	*node.RecoveryReport
}

// open reads and verifies a report.
func (f *recoverFlags) open(s *cli.Streams, name string) (*loaded, error) {
	if name == "" {
		return nil, cli.Usagef("--report is missing; it is in data/recovery/%s of the recovering node", node.RecoveryReportFile)
	}
	var r node.RecoveryReport
	if err := readJSON(s, name, &r); err != nil {
		return nil, err
	}
	j, explain, err := f.judge(s, r.Manifest)
	if err != nil {
		return nil, err
	}
	m, err := r.Verify(j)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, explain(err))
	}
	id, err := r.ClusterID()
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	if err := f.checkCluster(name, id); err != nil {
		return nil, err
	}
	l := &loaded{report: &r, manifest: m, id: id, judge: j}
	operators := l.operatorsOf(r.Archive(r.Newest))
	l.view = &recoveryView{ClusterID: id.String(), Name: m.Name, Threshold: signaturesNeeded(operators),
		Operators: len(operators.Keys), Simulated: m.Root.Simulated, RecoveryReport: &r}
	return l, nil
}

// judge verifies evidence about the cluster of a manifest. Explain adds the remedy to a refusal.
func (f *recoverFlags) judge(s *cli.Streams, manifest []byte) (j node.Judge, explain func(error) error, err error) {
	m, err := api.ParseManifest(manifest)
	if err != nil {
		m = &api.Manifest{} // verifying refuses it
	}
	t, err := f.trust.OpenFor(s, m)
	if err != nil {
		return j, nil, err
	}
	j, err = f.judgeUnder(s, t)
	if err != nil {
		return j, nil, err
	}
	switch {
	case f.policyFile != "" && len(f.constraints) > 0:
		return j, nil, cli.Usagef("give either --node-policy or --constraint")
	case f.policyFile != "":
		f.named, _, err = clusterspec.ReadPolicy(f.policyFile, manifest)
		j.Constraints = f.named.Constraints
	case len(f.constraints) > 0:
		f.named = api.NodePolicy{Constraints: j.Constraints}
	default:
		f.named = m.FirstNodePolicy()
	}
	return j, func(err error) error { return t.SimulatedRemedy(m, withRemedy(err)) }, err
}

func (f *recoverFlags) judgeUnder(s *cli.Streams, t *collateral.Trust) (node.Judge, error) {
	var err error
	j := node.Judge{Verifier: t.Verifier, Now: t.Now()}
	if j.Constraints, err = f.nodePolicy(); err != nil {
		return j, err
	}
	if j.Admit, err = f.admitted(); err != nil || f.bundle == "" {
		return j, err
	}
	c, err := files.Read(s, f.bundle, files.Bundle)
	if err != nil {
		return j, err
	}
	j.Collateral, err = c.Marshal()
	return j, err
}

// withRemedy says what to do where an enclave of a later node policy asks, or after some days.
func withRemedy(err error) error {
	if errors.Is(err, node.ErrOldCollateral) {
		return fmt.Errorf("%w --out bundle.json, and specify it with --bundle", err)
	}
	if errors.Is(err, node.ErrNodePolicy) {
		return fmt.Errorf("%w\nIf the node policy has changed since the genesis, specify the current constraints with --constraint. To allow a newer build for the recovery, use --admit", err)
	}
	return err
}

// signaturesNeeded is the threshold, and more than half: with half, an epoch could be opened twice.
func signaturesNeeded(o *api.Operators) int { return max(int(o.Threshold), len(o.Keys)/2+1) }

// operatorsOf are those who have to sign for a recovery from an archive.
func (l *loaded) operatorsOf(a *node.ArchiveReport) *api.Operators {
	if a == nil || a.Operators == nil {
		return &l.manifest.Operators
	}
	o := &api.Operators{Threshold: a.Operators.Threshold}
	for _, k := range a.Operators.Keys {
		o.Keys = append(o.Keys, k[:])
	}
	return o
}

func readJSON(s *cli.Streams, name string, v any) error {
	raw, err := s.ReadText(name, node.MaxRecoveryFile)
	if err != nil {
		return err
	}
	if err := api.DecodeJSON(raw, node.MaxRecoveryFile, v); err != nil {
		return fmt.Errorf("%s is not what was expected: %w", name, err)
	}
	return nil
}

func (v *recoveryView) write(w io.Writer) {
	table := cli.Rows{W: w}
	if v.Simulated {
		table.Add("root of trust", "SIMULATED: such a cluster protects nothing")
	}
	table.Add("cluster", "%q, id %s", v.Name, v.ClusterID)
	table.Add("enclave", "%s, which satisfies the node policy and has read what follows", v.Enclave)
	table.List("roots", v.roots())
	fmt.Fprintln(w)
	v.writeArchives(w)
	if a := v.Archive(v.Newest); a != nil {
		table.Add("node policy", "version %d in the newest:", a.NodePolicy)
		for _, text := range a.Constraints {
			table.Add("", "%q", text)
		}
		writeAWS(table, a.AWS)
		fmt.Fprintln(w)
	}
	v.writeProofs(w)
	v.writeServers(w)
}

// roots says whether the roots of the newest history are there.
func (v *recoveryView) roots() []string {
	a := v.Archive(v.Newest)
	switch {
	case !v.Roots:
		return []string{"held by the surviving servers, which transfer them when the statement stops them"}
	case a == nil:
		return []string{"recovered"}
	case a.Generation == 0:
		return []string{"recovered, but NOT those of the newest history: provide the wrapped roots of its epoch"}
	}
	text := []string{fmt.Sprintf("recovered up to generation %d; the new epoch uses generation %d", a.Generation, a.Generation+1)}
	if n := len(a.IDs); n > 0 {
		text = append(text, fmt.Sprintf("the newest of its epoch has id %s", a.IDs[n-1]))
	}
	return text
}

func (v *recoveryView) writeArchives(w io.Writer) {
	fmt.Fprintf(w, "%-8s  %-5s  %-7s  %-5s  %-8s  %-6s  %-16s  %-16s  %s\n", "ARCHIVE", "EPOCH", "INDEX", "TERM", "RELEASES", "POLICY", "CHAIN", "RECORDS", "")
	for _, a := range v.Archives {
		if a.Problem != "" {
			what := "UNREADABLE"
			if !v.Roots && a.Kind == node.KindArchive && a.Epoch == 0 {
				what = "CLOSED"
			}
			fmt.Fprintf(w, "%-8s  %-5s  %s: %s\n          %s\n", "?", epochOf(a), what, cli.OneLine(a.Problem), cli.OneLine(a.Path)) // the host has named it
			continue
		}
		fmt.Fprintf(w, "%-8s  %-5d  %-7d  %-5d  %-8d  %-6d  %.16s  %-16.16s  %s\n", a.Slot, a.Epoch, a.Index, a.Term, a.LogSize, a.NodePolicy, a.Chain, recordsOf(a), a.Verdict)
		fmt.Fprintf(w, "          server %s%s\n", a.ServerID, note(a))
	}
	fmt.Fprintln(w)
}

// epochOf is the epoch of an archive, as far as a record has opened.
func epochOf(a node.ArchiveReport) string {
	if a.Epoch == 0 {
		return "?"
	}
	return fmt.Sprint(a.Epoch)
}

// recordsOf is the head of an archive's chain of records; a live server shows its memory.
func recordsOf(a node.ArchiveReport) string {
	switch a.Kind {
	case node.KindAlive:
		return "ALIVE"
	case node.KindStopped:
		return "STOPPED"
	}
	return a.Head.String()
}

// note is what else there is to say of an archive.
func note(a node.ArchiveReport) (text string) {
	if a.Kind == node.KindAlive {
		text += "\n          still running (read from its memory); it stops permanently if the statement lists it as stopped"
	}
	if a.AWS {
		text += "\n          allows AWS, and so does a new epoch that continues it"
	}
	if a.Torn != "" {
		text += "\n          truncated: read up to record " + fmt.Sprint(a.Sequence) + ": " + cli.OneLine(a.Torn)
	}
	if a.Ended {
		text += "\n          the epoch was ended by the operators"
		if !a.Final && a.Kind == node.KindArchive {
			text += "; no final checkpoint of this server was provided"
		}
	}
	if a.Refused != "" {
		text += "\n          CANNOT BE THE SOURCE: " + cli.OneLine(a.Refused)
	}
	return text
}

func (v *recoveryView) writeProofs(w io.Writer) {
	if len(v.Receipts)+len(v.Finals) == 0 {
		fmt.Fprint(w, "No receipts or final checkpoints were provided. Without them, a rollback of all archives cannot be detected.\n\n")
		return
	}
	for _, r := range v.Receipts {
		if r.Problem != "" {
			fmt.Fprintf(w, "receipt   NOT COUNTED, %s: %s\n", cli.OneLine(r.Problem), cli.OneLine(r.Path))
			continue
		}
		fmt.Fprintf(w, "receipt   epoch %d, %d key releases: %s\n", r.Epoch, r.LogSize, cli.OneLine(r.Path))
	}
	for _, r := range v.Finals {
		if r.Problem != "" {
			fmt.Fprintf(w, "final     NOT COUNTED, %s: %s\n", cli.OneLine(r.Problem), cli.OneLine(r.Path))
			continue
		}
		fmt.Fprintf(w, "final     epoch %d, server %.16s, applied %d, %d key releases\n", r.Epoch, r.ServerID, r.Applied, r.LogSize)
	}
	fmt.Fprintln(w)
}

func (v *recoveryView) writeServers(w io.Writer) {
	if v.Newest.IsZero() {
		fmt.Fprintln(w, "There is nothing to recover from: no archive could be read.")
		return
	}
	fmt.Fprintln(w, "The signed statement must list each of these servers as stopped (it is still running, or its final checkpoint was provided), destroyed or lost:")
	servers := slices.Clone(v.Servers)
	slices.SortStableFunc(servers, func(a, b node.ReportedServer) int {
		return cmp.Or(cmp.Compare(b.Epoch, a.Epoch), strings.Compare(a.Slot, b.Slot))
	})
	newest := uint64(0)
	if a := v.Archive(v.Newest); a != nil {
		newest = a.Epoch
	}
	said := newest
	for _, o := range servers {
		if o.Epoch < newest && o.Epoch != said {
			said = o.Epoch
			fmt.Fprintf(w, "and these too, if you choose a --source of epoch %d or below:\n", said)
		}
		fmt.Fprintf(w, "  %-8s  %s  %s\n", o.Slot, o.ServerID, v.fateOf(o))
	}
	fmt.Fprintf(w, "\n%d of %d operators must sign. The newest archive is that of server %s.\n", v.Threshold, v.Operators, v.Newest)
}

// fateOf is what is known of a server's fate.
func (v *recoveryView) fateOf(o node.ReportedServer) string {
	switch {
	case o.Stopped:
		return "it has confirmed that it stopped permanently: --stopped"
	case o.Final:
		return "its final checkpoint was provided: --stopped"
	case o.Alive:
		return "still running: --stopped stops it and obtains proof"
	case o.Archive:
		return "its archive is above"
	case !v.Roots:
		return "none of its archives could be opened"
	}
	return "no archive was provided"
}

// oldServer finds one of the servers by slot, server id or the beginning of one.
func oldServer(servers []node.ReportedServer, name string) (node.ReportedServer, error) {
	var found []node.ReportedServer
	for _, o := range servers {
		if named(name, o.Slot, o.ServerID) {
			found = append(found, o)
		}
	}
	switch len(found) {
	case 1:
		return found[0], nil
	case 0:
		return node.ReportedServer{}, cli.Usagef("%q is not among the servers to account for; specify a slot, or at least 8 digits of a server id from 'claviger cluster recover inspect'", name)
	}
	return node.ReportedServer{}, cli.Usagef("%d servers of the report are called %q: specify one by its server id", len(found), name)
}

// sourceArchive finds the one readable archive of a slot or server id; without a name, the newest.
func (l *loaded) sourceArchive(name string) (*node.ArchiveReport, error) {
	if name == "" {
		name = l.report.Newest.String()
	}
	var found []*node.ArchiveReport
	for i := range l.report.Archives {
		if a := &l.report.Archives[i]; a.Problem == "" && named(name, a.Slot, a.ServerID) {
			found = append(found, a)
		}
	}
	switch len(found) {
	case 1:
		return found[0], nil
	case 0:
		return nil, cli.Usagef("the report has no readable archive of %q; see 'claviger cluster recover inspect'", name)
	}
	return nil, cli.Usagef("%d archives of the report are of slot %q: specify one by its server id", len(found), name)
}

// named reports whether a name is that of a slot, or the beginning of a server id.
func named(name, slot string, id api.ID) bool {
	return name == slot || (len(name) >= 8 && strings.HasPrefix(id.String(), name))
}
