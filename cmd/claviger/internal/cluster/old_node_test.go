package cluster

import (
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/internal/manage"
	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/api"
)

// serveAsOldNode answers at the machine's setup endpoint like a genuine node of release 0.13.0, and fails the test if that
// node gets an order or a file. It returns the node's constraint.
func (m *setupMachine) serveAsOldNode() string {
	t := m.fixture.t
	t.Helper()
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	world, err := sim.OpenWorld(m.fixture.pathOf("world.json"))
	check(err)
	machine, err := world.Machine(m.name)
	check(err)
	image := sim.Image{Kind: enclave.SGX, Name: "node", Signer: "acme", Version: "1"}
	tee, err := machine.Launch(image)
	check(err)

	server := &httptest.Server{Config: &http.Server{}}
	server.Config.Handler = manage.Route(func(_ http.ResponseWriter, r *http.Request) (any, error) {
		switch r.URL.Path {
		case manageapi.EvidencePath:
			quote, err := tee.Quote(r.Context(), manageapi.ReportData(server.Certificate()))
			if err != nil {
				return nil, err
			}
			collateral, err := world.Collateral(r.Context(), quote)
			if err != nil {
				return nil, err
			}
			bundle, err := collateral.Marshal()
			return manageapi.Evidence{Quote: quote, Collateral: bundle, Simulated: true}, err
		case manageapi.StatusPath:
			return manageapi.Status{State: manageapi.Waiting, Claimed: true, Yours: true, Revision: api.RevisionMachines - 1}, nil
		}
		t.Errorf("the old node got the request %s %s", r.Method, r.URL.Path)
		return true, nil
	})
	server.Listener, err = net.Listen("tcp", m.setupAddress())
	check(err)
	server.StartTLS()
	t.Cleanup(server.Close)
	return image.Constraint()
}

func TestOldNodeIsRefusedBeforeItGetsAnOrder(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	s := newSetupFixture(t)
	a := s.newMachine("a").bootDaemon()
	s.bootstrapCluster(a)
	a.Stop()
	measurement := strings.Fields(a.serveAsOldNode())[0]

	const step = "Boot it with a current image"
	s.wantOutput(1, step, "init @other --from-nodes --operator @alice.txt --node %s", a)
	s.wantOutput(1, step, "recover run @production --on a --constraint %s", measurement)
}
