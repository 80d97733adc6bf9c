package hosts

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"time"

	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/enclave/functions"
	fnclient "github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/enclave/persist/postgres"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
	"github.com/claviger/claviger/kds/client"
)

// functionsImage is the name of the simulated image of these function hosts.
const functionsImage = "functions"

// runFunctionHost is the main function of a child process that runs a function host in a simulated enclave. It prints its URL, and serves
// until it is killed.
func runFunctionHost(ctx context.Context, o *hostConfig) error {
	world, err := sim.OpenWorld(o.World)
	if err != nil {
		return err
	}
	machine, err := world.Machine(o.Machine)
	if err != nil {
		return err
	}
	tee, err := machine.Launch(sim.App(functionsImage))
	if err != nil {
		return err
	}
	file, err := clusterfile.Read(o.Cluster)
	if err != nil {
		return err
	}
	clock := func() time.Time { return time.Now().Round(0).Add(o.Clock) }
	c, err := client.New(client.Config{
		ClusterID: file.ClusterID, Endpoints: file.Endpoints, Root: world.Root(), Attest: ratls.Attester(tee.Quote, world.Collateral),
		Clock: clock,
	})
	if err != nil {
		return err
	}
	table, err := postgres.Open(ctx, postgres.Config{URL: o.Database, Schema: o.Schema})
	if err != nil {
		return err
	}
	e, err := engine.New(ctx, engine.Config{Mode: engine.Compiler, Code: engine.KeptCode()})
	if err != nil {
		return err
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return err
	}
	keys := workloadkeys.New(c, sim.App(functionsImage).Constraint())
	address := "http://" + l.Addr().String()
	host, err := functions.New(ctx, functions.Config{
		Keys: keys, Runtime: keys.Constraint(), Runner: functions.NewRunner(e), OpenToAnyOwner: true,
		Files: persisttest.NewFiles(), Table: table, Address: address, Clock: clock,
		Registers: func(id fnclient.ProjectID) persist.Register {
			r, err := keys.Register("functions/store/" + id.String())
			if err != nil {
				panic(err)
			}
			return r
		},
	})
	if err != nil {
		return err
	}
	fmt.Println(address)
	return http.Serve(l, host.Handler())
}
