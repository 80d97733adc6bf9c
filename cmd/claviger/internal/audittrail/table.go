package audittrail

import (
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/buildmatch"
	"github.com/claviger/claviger/kds/api"
)

// rowFormat has fixed widths, so that rows can be printed as they arrive. Names come last, because workloads choose them.
const rowFormat = "%-20s  %-8s  %-16s  %-16.16s  %s"

// maxKnownBuilds bounds the memory of a table that follows a flood of refusals. Beyond it, builds are described again.
const maxKnownBuilds = 1 << 16

// table prints lines for people. A row has only the name or id of its build, which is described once below the rows.
type table struct {
	hasHeading  bool
	knownBuilds map[string]bool
	newBuilds   []line // one for each build that has not been described yet
}

func (t *table) printLine(w io.Writer, l line, s *session) error {
	text := cli.OneLine(formatRow(l, s))
	if !t.hasHeading {
		t.hasHeading = true
		text = fmt.Sprintf(rowFormat, "TIME", "OUTCOME", "BUILD", "MACHINE", "REQUEST") + "\n" + text
	}
	if t.knownBuilds == nil || len(t.knownBuilds) > maxKnownBuilds {
		t.knownBuilds = map[string]bool{}
	}
	if l.Outcome != gap && !t.knownBuilds[l.BuildID] {
		t.knownBuilds[l.BuildID] = true
		t.newBuilds = append(t.newBuilds, l)
	}
	_, err := fmt.Fprintln(w, text)
	return err
}

func formatRow(l line, s *session) string {
	if l.Outcome == gap {
		return fmt.Sprintf("%-20s  %-8s  %s", "-", "GAP", l.Detail)
	}
	request := describeRequest(l)
	if l.TCB != "" && l.TCB != string(attest.StatusUpToDate) {
		request += ", TCB " + l.TCB
	}
	if l.Outcome == refused {
		request += ": " + describeRefusal(l)
	}
	return fmt.Sprintf(rowFormat, l.Time.Format(time.RFC3339), l.Outcome, s.standingOf(l).Label(), l.Machine, request)
}

func describeRequest(l line) string {
	switch {
	case l.Kind == "hold" && l.Name == "":
		return "poll"
	case l.Name == "":
		return l.Kind
	case l.Kind == "certificate":
		return fmt.Sprintf("certificate for the public key %.16s…", l.Name)
	case l.Outcome == refused:
		return fmt.Sprintf("%s %q", l.Kind, l.Name)
	case l.Kind == "secret":
		return fmt.Sprintf("secret %q, version %d", l.Name, l.Version)
	case l.Generation > api.FirstGeneration:
		return fmt.Sprintf("key %q for %s, version %d.%d", l.Name, l.Purpose, l.Generation, l.Version)
	}
	return fmt.Sprintf("key %q for %s, version %d", l.Name, l.Purpose, l.Version)
}

func describeRefusal(l line) string {
	text := string(l.Code)
	if len(l.Clauses) > 0 {
		text += " (" + strings.Join(l.Clauses, ", ") + ")"
	}
	text += " at node " + l.Node
	if l.Count > 1 {
		text += fmt.Sprintf(", %d times, first seen at %s", l.Count, l.FirstTime.Format(time.RFC3339))
	}
	return text
}

// printNewBuilds describes the builds that have appeared since the last call.
func (t *table) printNewBuilds(w io.Writer, s *session) error {
	var text strings.Builder
	for _, l := range t.newBuilds {
		b := l.Build
		standing := s.standingOf(l)
		fmt.Fprintf(&text, "\n%s.\n", standing.Says)
		if standing.Status == buildmatch.Revoked {
			cli.Rows{W: &text}.Add("  REVOKED", "at %s", standing.RevokedAt.Format(time.RFC3339))
		}
		id := standing.ID
		if id != l.BuildID {
			id += ", and " + l.BuildID + " with the registers that the entry leaves open"
		}
		cli.Rows{W: &text}.Add("  id", "%s (%s)", id, cli.OneLine(b.TEE))
		for _, r := range buildmatch.Registers(b) {
			if !r.IsZero() {
				cli.Rows{W: &text}.Add("  "+r.Name, "%s", r.Value)
			}
		}
		cli.Rows{W: &text}.List("  WARNING", s.warnOfSameImage(b))
		cli.Rows{W: &text}.List("  to revoke", s.adviseRevocation(b))
	}
	t.newBuilds = nil
	_, err := io.WriteString(w, text.String())
	return err
}
