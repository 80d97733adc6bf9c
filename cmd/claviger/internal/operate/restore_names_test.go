//go:build unix

package operate

import (
	"testing"

	"github.com/claviger/claviger/internal/testing/testtier"
)

func TestRestoreFreesNoDNSName(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	l := newCluster(t, "a")
	s := l.withApprover()
	propose := func(policy, name string) string {
		l.writeFile("policy.yaml", s.runCommand("policy new "+policy+" --approver @ann.pub --dns "+name).stdout)
		return "policy propose @policy.yaml --key @ann"
	}
	s.mustRun("cluster rights acme --domain acme.example" + byOperators)
	rollBack := l.backUpDisks("a")
	s.mustRun(propose("acme/shop", "shop.acme.example"))
	rollBack()
	l.wantOutput(0, "RESTORED", restoreOf("")+asAlice+asBob)

	l.mustMatch(s.runCommand(propose("acme/test", "shop.acme.example")).all, `(cluster rights acme --unlock-names)`)
	s.mustRun("repair --key @ann")
	l.mustMatch(s.mustRun("cluster rights acme --unlock-names"+byOperators), `(GRANTS shop.acme.example of acme/shop)`)
	l.mustMatch(s.runCommand(propose("acme/test", "shop.acme.example")).all, `(is taken by the policy acme/shop)`)
	s.mustRun(propose("acme/test", "test.acme.example"))
}
