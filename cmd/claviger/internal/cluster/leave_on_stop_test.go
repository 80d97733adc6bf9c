package cluster

import (
	"testing"

	"github.com/claviger/claviger/internal/testing/testtier"
)

func TestOperatorsSwitchLeaveOnStop(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	s := newSetupFixture(t)
	a := s.newMachine("a").bootDaemon()
	s.writeRegisters("registers.json", a)
	s.wantOutput(0, "", "init @production --from-nodes --expected @registers.json --operator @alice.txt --node %s", a)
	s.wantOutput(0, "1 node votes", apply+"@production --key @alice.key")

	const signed = onProduction + " --key @alice.key"
	s.wantOutput(0, "on: a node that stops cleanly", "leave-on-stop"+onProduction)
	s.wantOutput(2, "either --on or --off", "leave-on-stop"+signed)
	s.wantOutput(2, "either --on or --off", "leave-on-stop --on --off"+signed)
	s.wantOutput(0, "Nothing was signed", "leave-on-stop --off"+onProduction)
	s.wantOutput(0, `"enabled":true`, "leave-on-stop --json"+onProduction)
	s.wantOutput(0, "accepted it", "leave-on-stop --off"+signed)
	s.wantOutput(0, "leave-on-stop   off", "status"+onProduction)
	s.wantOutput(0, "new writes are on one disk", "leave-on-stop --on"+signed)
	s.wantOutput(0, "leave-on-stop   on", "status"+onProduction)
}
