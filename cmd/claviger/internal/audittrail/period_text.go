package audittrail

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/claviger/claviger/cmd/claviger/internal/gate"
	"github.com/claviger/claviger/cmd/claviger/internal/history"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
)

// signedAt refers to a statement.
type signedAt struct {
	Statement api.ID    `json:"statement"`
	Time      time.Time `json:"time,omitzero"`
	By        []string  `json:"by"` // see gate.KeyNames
}

// knownStatement is a statement with all that an auditor needs to check it.
type knownStatement struct {
	signedAt
	Number     uint64   `json:"number"`
	Kind       string   `json:"kind"`
	Lost       bool     `json:"lost,omitempty"`
	Unproven   bool     `json:"unproven,omitempty"`
	Text       string   `json:"text"`
	Signatures [][]byte `json:"signatures"`

	summary string // of a statement without a document
	bounds  span
}

func signersOf(a *history.Applied) *signedAt {
	return &signedAt{Statement: a.Hash, Time: a.Time, By: gate.KeyNames(a.By, a.Before, a.Document)}
}

func describeStatements(timeline []*history.Applied) (list []knownStatement) {
	for _, a := range timeline {
		st := knownStatement{
			signedAt: *signersOf(a), Number: a.Number, Kind: string(a.Kind), Lost: a.Lost, Unproven: a.Unproven,
			Text: a.Text, Signatures: a.Signatures, bounds: span{a.NotBefore, a.NotAfter},
		}
		if a.Document == nil {
			st.summary = strings.Join(gate.ExplainStep(a.Statement, a.Before), "; ")
		}
		list = append(list, st)
	}
	return list
}

const lostNote = "lost in a restore"

func formatMinute(t time.Time, ifZero string) string {
	if t.IsZero() {
		return ifZero
	}
	return t.UTC().Format("2006-01-02 15:04")
}

// shortNames leaves out the fingerprints, which the report lists once.
func (s *signedAt) shortNames() string {
	var names []string
	for _, name := range s.By {
		if at := strings.LastIndex(name, " (SHA256:"); at > 0 {
			name = name[:at]
		}
		names = append(names, name)
	}
	slices.Sort(names)
	return cmp.Or(strings.Join(names, ", "), "?")
}

func (row *buildRow) cells() []string {
	allowed := []string{"before " + formatMinute(row.From, ""), "?"}
	if row.Allowed != nil {
		allowed = []string{formatMinute(row.Allowed.Time, "?"), row.Allowed.shortNames()}
	}
	revoked := []string{"after " + formatMinute(row.Until, ""), "?"}
	switch {
	case row.Unexplained:
		allowed = []string{"UNEXPLAINED", "?"}
		revoked = []string{"?", "?"}
	case row.Revoked != nil:
		revoked = []string{formatMinute(row.Revoked.Time, "?"), row.Revoked.shortNames()}
	case row.InForce:
		revoked = []string{"-", "-"}
	case row.Lost:
		revoked = []string{"by the restore", "-"}
	}
	versions := cmp.Or(strings.Trim(fmt.Sprint(row.KeyVersions), "[]"), "-")
	counts := []string{fmt.Sprint(row.Releases), fmt.Sprint(len(row.Machines)), strings.Join(append([]string{versions}, row.notes()...), "; ")}
	return slices.Concat([]string{cmp.Or(row.Name, "-"), row.ID}, allowed, revoked, counts)
}

func (row *buildRow) notes() (notes []string) {
	if row.Unexplained {
		notes = append(notes, fmt.Sprintf("from %s to %s", formatMinute(row.From, ""), formatMinute(row.Until, "")))
	}
	if row.Lost {
		notes = append(notes, lostNote)
	}
	if lost := row.LostRevocation; lost != nil {
		notes = append(notes, fmt.Sprintf("a revocation of %s by %s was %s", formatMinute(lost.Time, "?"), lost.shortNames(), lostNote))
	}
	if row.Unproven {
		notes = append(notes, "only a journal says so")
	}
	if row.ManyBuilds {
		notes = append(notes, fmt.Sprintf("covers many builds, of which %d obtained something", len(row.BuildIDs)))
	}
	return notes
}

func (r *periodReport) printText(w io.Writer) {
	rows := cli.Rows{W: w}
	rows.Add("policy", "%s, id %s", r.Policy, r.PolicyID)
	rows.Add("period", "from %s to %s, in UTC", formatMinute(r.Period.From, "its creation"), formatMinute(r.Period.Until, "now"))

	var table strings.Builder
	columns := tabwriter.NewWriter(&table, 0, 0, 2, ' ', 0)
	fmt.Fprintln(columns, "BUILD\tID\tALLOWED\tBY\tREVOKED\tBY\tRELEASES\tMACHINES\tKEY VERSIONS")
	var exposed []uint64
	for _, row := range r.Builds {
		cells := row.cells()
		for i := range cells {
			cells[i] = strings.ReplaceAll(cli.OneLine(cells[i]), "\t", " ")
		}
		fmt.Fprintln(columns, strings.Join(cells, "\t"))
		if row.StillEnabled {
			exposed = append(exposed, slices.Max(row.KeyVersions))
		}
	}
	columns.Flush()
	fmt.Fprintf(w, "\n%s\n", &table)

	r.printStatements(rows)
	if len(exposed) > 0 {
		rows.Add("warning", "key version %d is still enabled, and a build that is no longer allowed has obtained it", slices.Max(exposed))
	}
	for _, g := range r.Gaps {
		rows.Add("GAP", "from %s to %s: %s", formatMinute(g.From, "the start"), formatMinute(g.Until, "now"), g.Detail)
	}
	for _, unused := range r.Unused {
		rows.Add("NOT USED", "%s", unused)
	}
	fmt.Fprintln(w, "\nTimes are not signed. A threshold of operators can derive keys without a record. 'claviger audit verify' proves saved key releases.")
}

// printStatements lists the period's statements that change no document, and the keys of all signers that the report names.
func (r *periodReport) printStatements(rows cli.Rows) {
	var signers []string
	for _, st := range r.Statements {
		if st.summary == "" || !r.Period.touches(st.bounds) {
			continue
		}
		if st.Lost {
			st.summary += "; " + lostNote
		}
		rows.Add(st.Kind, "%s, by %s: %s", formatMinute(st.Time, "?"), st.shortNames(), st.summary)
		signers = append(signers, st.By...)
	}
	for _, row := range r.Builds {
		for _, signed := range []*signedAt{row.Allowed, row.Revoked, row.LostRevocation} {
			if signed != nil {
				signers = append(signers, signed.By...)
			}
		}
	}
	slices.Sort(signers)
	rows.List("signers", slices.Compact(signers))
}
