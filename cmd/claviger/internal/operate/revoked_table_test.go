//go:build unix

package operate

import (
	"cmp"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"text/tabwriter"

	"github.com/claviger/claviger/internal/testing/testtier"
)

// These tests fill in a table. Each row is something that can be revoked, such as a build or an operator. Each column is a scenario that
// could undo the revocation, such as restoring an older snapshot.

// revocable is a row of the table: something that can be revoked. See revoked_rows_test.go.
type revocable struct {
	name  string
	kinds []string // the kinds of statements that revoke it
	// site names the rows that are played together on one cluster. Rows need separate sites if the defence of one would hide a
	// fault of the other. For example, any lost statement of the operators makes a restore report a loss.
	site    string
	signers [2]string                 // the key files that sign its removal; empty if it needs no signature
	removal func(*revokedSite) string // returns the command that revokes it, without keys
	inForce func(*revokedSite) bool   // queries the cluster or the machine
}

// undoScenario is a column of the table: something that could undo a removal. See revoked_columns_test.go.
type undoScenario struct {
	name string
	// play revokes the site's rows, tries to bring them back, and calls checkRows for each.
	play func(*revokedSite)
	// warnings has the rows that may return, each with a pattern that a command must print before anybody signs.
	// All other rows must stay revoked.
	warnings map[string]string
	// transient names the rows that return for a while, and so need their warning even if they are gone again at the end.
	transient []string
	// impossible has the rows for which this cannot occur, each with the reason.
	impossible map[string]string
}

// TestRevokedStaysRevoked runs each cell of the table with the real commands. Either the row stays revoked, or a command warns before
// anybody signs that it may return. With -v, the test's output ends with the table.
func TestRevokedStaysRevoked(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	table := &revokedTable{cells: map[[2]string]string{}}
	t.Cleanup(func() { t.Logf("the table:\n%s", table) })
	for _, column := range undoScenarios {
		sites := map[string][]revocable{}
		for _, row := range revocables {
			if column.impossible[row.name] == "" {
				sites[row.site] = append(sites[row.site], row)
			}
		}
		for name, rows := range sites {
			t.Run(column.name+"/"+name, func(t *testing.T) {
				t.Parallel()
				column.play(newRevokedSite(t, table, column, rows))
				for _, row := range rows {
					if table.outcomeOf(row, column) == "" {
						t.Errorf("the scenario has not called checkRows for %q", row.name)
					}
				}
			})
		}
	}
}

// checkRows fills in the cells of some rows. preview is the output of commands that have signed nothing.
func (s *revokedSite) checkRows(preview string, rows ...revocable) {
	s.t.Helper()
	for _, row := range rows {
		warning := s.column.warnings[row.name]
		switch {
		case !row.inForce(s) && !slices.Contains(s.column.transient, row.name):
			s.table.setOutcome(row, s.column, "stays away")
		case warning != "" && regexp.MustCompile(warning).MatchString(preview):
			s.table.setOutcome(row, s.column, "warned")
		default:
			s.table.setOutcome(row, s.column, "RETURNS")
			s.t.Errorf("%s has returned through %s; want it to stay away, or a warning that matches %q in:\n%s", row.name, s.column.name, warning, preview)
		}
	}
}

// revokedTable collects the outcomes of parallel tests.
type revokedTable struct {
	mu    sync.Mutex
	cells map[[2]string]string // by the names of row and column
}

func (table *revokedTable) setOutcome(row revocable, column undoScenario, outcome string) {
	table.mu.Lock()
	defer table.mu.Unlock()
	table.cells[[2]string{row.name, column.name}] = outcome
}

func (table *revokedTable) outcomeOf(row revocable, column undoScenario) string {
	table.mu.Lock()
	defer table.mu.Unlock()
	return table.cells[[2]string{row.name, column.name}]
}

func (table *revokedTable) String() string {
	var text strings.Builder
	var reasons []string
	w := tabwriter.NewWriter(&text, 0, 0, 1, ' ', 0)
	for _, column := range undoScenarios {
		fmt.Fprintf(w, "\t| %s", column.name)
	}
	for _, row := range revocables {
		fmt.Fprintf(w, "\n%s", row.name)
		for _, column := range undoScenarios {
			cell := cmp.Or(table.outcomeOf(row, column), "not played")
			if reason := column.impossible[row.name]; reason != "" {
				if !slices.Contains(reasons, reason) {
					reasons = append(reasons, reason)
				}
				cell = fmt.Sprintf("cannot (%d)", slices.Index(reasons, reason)+1)
			}
			fmt.Fprintf(w, "\t| %s", cell)
		}
	}
	for i, reason := range reasons {
		fmt.Fprintf(w, "\n(%d) %s", i+1, reason)
	}
	w.Flush()
	return text.String()
}

func TestEveryKindOfStatementHasARow(t *testing.T) {
	t.Parallel()
	declared := slices.Concat(statementKindsIn(t, "kds/govern"), statementKindsIn(t, "kds/api"))
	var listed []string
	for _, row := range revocables {
		listed = append(listed, row.kinds...)
	}
	for kind := range kindsWithoutRow {
		listed = append(listed, kind)
	}
	for _, kind := range declared {
		if !slices.Contains(listed, kind) {
			t.Errorf("statements of the kind %q have no row: add what they take away to revocables, or a reason to kindsWithoutRow", kind)
		}
	}
	for _, kind := range listed {
		if !slices.Contains(declared, kind) {
			t.Errorf("the table lists the kind %q, but the sources declare only %q", kind, declared)
		}
	}
}

// statementKindsIn returns the values of a package's string constants that name a kind or a format of statements.
func statementKindsIn(t *testing.T, dir string) (kinds []string) {
	names, err := filepath.Glob(filepath.Join("../../../..", dir, "*.go"))
	must(t, err)
	for _, name := range names {
		if strings.HasSuffix(name, "_test.go") {
			continue
		}
		file, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.SkipObjectResolution)
		must(t, err)
		for node := range ast.Preorder(file) {
			spec, ok := node.(*ast.ValueSpec)
			if !ok || len(spec.Values) == 0 || !declaresKind(file.Name.Name, spec) {
				continue
			}
			if literal, ok := spec.Values[0].(*ast.BasicLit); ok && literal.Kind == token.STRING {
				kind, err := strconv.Unquote(literal.Value)
				must(t, err)
				kinds = append(kinds, kind)
			}
		}
	}
	return kinds
}

// declaresKind recognises api.AdminTeam, govern.Change, govern.SecretLabel and their like. It leaves out api.AdminLabel and
// govern.Label, whose statements have kinds of their own.
func declaresKind(pkg string, spec *ast.ValueSpec) bool {
	name := spec.Names[0].Name
	if pkg == "api" {
		return strings.HasPrefix(name, "Admin") && name != "AdminLabel"
	}
	return fmt.Sprint(spec.Type) == "Kind" || (strings.HasSuffix(name, "Label") && name != "Label")
}
