package cluster

import (
	"os"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/testing/testtier"
)

const (
	awsRow       = "AWS instances and enclaves are accepted"
	onProduction = " --cluster @production/cluster.json"
	byTwo        = onProduction + " --key @alice.key --key @bob.key"
)

// passADay advances the simulated clock, so that all AWS attestation documents expire.
func (s *setupFixture) passADay() {
	s.t.Helper()
	world, err := sim.OpenWorld(s.pathOf("world.json"))
	if err == nil {
		err = world.MoveTo(world.Now().Add(24 * time.Hour))
	}
	if err != nil {
		s.t.Fatal(err)
	}
	<-time.After(150 * time.Millisecond) // the nodes reload the simulator's file after 100 ms
}

func TestCeremoniesOnAWSWorkWithADayBetweenSteps(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	s := newSetupFixture(t)
	s.kind = "nitro-tpm"
	a, b, c, spare := s.newMachine("a").bootDaemon(), s.newMachine("b").bootDaemon(), s.newMachine("c").bootDaemon(), s.newMachine("spare").bootDaemon()
	s.initFolder("production", a, b, c)
	s.wantOutput(0, "Waiting for signatures", apply+"@production")
	s.passADay()
	s.wantOutput(0, awsRow, "approve --node %s", a)
	id := s.approveGenesis(a)
	s.passADay()
	s.wantOutput(0, "3 nodes vote", apply+"@production")
	status := s.wantOutput(0, awsRow, "status"+onProduction)
	if !strings.Contains(status, "nitro-tpm PCR2 ") || strings.Contains(strings.ToLower(status), "collateral") || !strings.Contains(status, "an update affects none") {
		t.Errorf("the status lacks the measurement registers, or warns of collateral or firmware:\n%s", status)
	}
	s.wantOutput(1, "runs on AWS", "aws --refuse"+byTwo)

	s.wantOutput(0, "waits for shares", "recover run @production --rehearse --on %s", spare)
	s.passADay()
	s.returnShares(id)
	s.wantOutput(0, "REHEARSED", "recover run @production --rehearse --on %s", spare)

	for _, m := range []*setupMachine{a, b, c} {
		m.Stop()
	}
	for _, m := range []*setupMachine{a, b, c} {
		m.bootDaemon()
	}
	s.wantOutput(0, "waits for shares", "recover run @production --on b")
	s.passADay()
	s.returnShares(id)
	s.wantOutput(0, "waits for approvals", "recover run @production --on b")
	s.passADay()
	s.wantOutput(0, awsRow, "recover inspect --report @production/recovery/recovery-report.json")
	s.approveRecovery(id, "--destroyed all")
	s.wantOutput(0, "RECOVERED", "recover run @production --on b")
	s.wantOutput(0, "3 nodes vote", apply+"@production")
}

func TestOneOperatorBootstrapsInOneRunAndSwitchesAWS(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	s := newSetupFixture(t)
	a := s.newMachine("a").bootDaemon()
	s.writeRegisters("registers.json", a)
	s.wantOutput(0, awsRow, "init @production --aws --from-nodes --expected @registers.json --operator @alice.txt --node %s", a)
	for _, typed := range []string{"", "no\n"} {
		s.stdin = typed
		if out := s.wantOutput(1, "nothing was signed", "apply @production --key @alice.key"); !strings.Contains(out, "node policy 1") || !strings.Contains(out, awsRow) {
			t.Errorf("the operator has not seen the statement:\n%s", out)
		}
	}
	if _, err := os.Stat(s.pathOf("production/cluster.json")); err == nil {
		t.Fatal("the cluster was bootstrapped although the operator did not type yes")
	}
	s.stdin = "yes\n"
	s.wantOutput(0, "1 node votes", "apply @production --key @alice.key")

	const signed = onProduction + " --key @alice.key"
	s.wantOutput(0, awsRow, "status"+onProduction)
	s.wantOutput(2, "either --allow or --refuse", "aws"+signed)
	s.wantOutput(0, "are refused", "aws --refuse"+signed)
	if out := s.runCluster(0, "status"+onProduction); strings.Contains(out, awsRow) {
		t.Errorf("AWS is still on:\n%s", out)
	}
	for kind, words := range map[enclave.Kind]string{enclave.NitroTPM: "cluster aws --allow", enclave.Nitro: "cannot be a node"} {
		var out strings.Builder
		args := []string{"cluster", "policy", "--add", sim.Image{Kind: kind, Name: "node", Version: "1"}.Constraint(), "--cluster", s.pathOf("production/cluster.json")}
		if code := run(t.Context(), args, []string{"CLAVIGER_SIM=" + s.pathOf("world.json")}, nil, &out, &out); code == 0 || !strings.Contains(out.String(), words) {
			t.Errorf("add a node constraint for %s: exit code %d, want a refusal with %q:\n%s", kind, code, words, &out)
		}
	}
	s.wantOutput(0, awsRow, "aws --allow"+onProduction)
	s.wantOutput(0, "accepted it", "aws --allow"+signed)
	s.wantOutput(0, awsRow, "status"+onProduction)
}
