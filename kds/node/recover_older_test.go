package node

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/claviger/claviger/kds/api"
)

// Epoch 2 is lost with its root, and its archive is shown: the first root tells its epoch, and does not open it. The operators
// go back to epoch 1, in words. The report names every server that they must account for then, also those of epoch 1 whose
// slot a boot of epoch 2 has taken: whoever signs can name no others.
func TestReportNamesTheServersOfOlderEpochs(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		l := newLostSite(t)
		l.found("a", "b", "c")
		l.settled()
		dead := l.crash()
		first := l.recoverOn("a", l.recovery(dead))
		l.awaitReady(first)
		first.Close()
		l.nodes = nil

		r := l.recovery(dead)
		r.Archives = append(r.Archives, archiveDir(first))
		r.Approve = func(_ context.Context, report *RecoveryReport, refused error) (*RecoveryApprovals, error) {
			if refused != nil {
				return nil, errors.Join(errOperator, refused)
			}
			if a := report.Archives[len(report.Archives)-1]; a.Epoch != 2 || !strings.Contains(a.Problem, "bring the newest roots-") {
				t.Errorf("the newest: %+v", a)
			}
			s := l.statement(report)
			a := report.Archive(api.ID(dead[0].ServerID()))
			s.Epoch, s.Source, s.Generation, s.Accept = 3, a.Source(), a.Generation+1, api.AcceptSentence(false, true)
			return l.sign(s, l.keys[:2]...)
		}
		n := l.recoverOn("b", r)
		l.awaitReady(n)
		if v := n.replica.machine.View(); v.Epoch != 3 || v.Generation != 2 {
			t.Errorf("epoch %d, generation %d", v.Epoch, v.Generation)
		}
	})
}
