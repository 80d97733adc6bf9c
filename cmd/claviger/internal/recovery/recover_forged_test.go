package recovery

import (
	"bytes"
	"strings"
	"testing"

	"github.com/claviger/claviger/kds/node"
)

// The host chooses the file names in a recovery report. Newlines in them must not forge lines of the text that operators review.
func TestHostCannotInjectLinesIntoTheReport(t *testing.T) {
	t.Parallel()
	var out bytes.Buffer
	forged := "a.receipt\n\n  c         9f31  its final checkpoint was provided: --stopped"
	view := &recoveryView{RecoveryReport: &node.RecoveryReport{
		Archives: []node.ArchiveReport{{Path: forged, Problem: forged}, {Torn: forged, Refused: forged}},
		Receipts: []node.WitnessReport{{Path: forged}, {Path: forged, Problem: forged}}, Finals: []node.WitnessReport{{Path: forged, Problem: forged}}}}
	view.write(&out)
	if text := out.String(); strings.Contains(text, "\n  c  ") || strings.Count(text, "--stopped") != 9 {
		t.Errorf("want all 9 forged texts with escaped newlines, got:\n%s", text)
	}
}
