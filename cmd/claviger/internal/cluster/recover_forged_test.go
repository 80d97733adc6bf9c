package cluster

import (
	"bytes"
	"strings"
	"testing"

	"github.com/claviger/claviger/kds/node"
)

// The report that people read before they sign has the lines that the command writes, and no others.
func TestHostCannotInjectLinesIntoTheReport(t *testing.T) {
	t.Parallel()
	var out bytes.Buffer
	forged := "a.receipt\n\n  c         9f31  its final checkpoint was provided: --stopped"
	view := &recoveryView{RecoveryReport: &node.RecoveryReport{
		Archives: []node.ArchiveReport{{Path: forged, Problem: forged}, {Torn: forged, Refused: forged}},
		Receipts: []node.WitnessReport{{Path: forged}, {Path: forged, Problem: forged}}, Finals: []node.WitnessReport{{Path: forged, Problem: forged}}}}
	view.write(&out)
	if text := out.String(); strings.Contains(text, "\n  c  ") || strings.Count(text, "--stopped") != 9 {
		t.Errorf("the host writes lines of the report:\n%s", text)
	}
}
