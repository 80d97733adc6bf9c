package simworld

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/platform"
)

// FromEnvironment launches an app's image on the simulated machine that the environment variables describe. The documentation of package
// app lists the variables.
func FromEnvironment(getenv func(string) string, image sim.Image) (*platform.Place, error) {
	devDir := cmp.Or(FindDev(), DevDirectory)
	file := cmp.Or(getenv("CLAVIGER_SIM"), filepath.Join(devDir, WorldFile))
	world, err := sim.OpenWorld(file)
	if err != nil {
		return nil, fmt.Errorf("CLAVIGER_SIM: the embedded cluster is simulated: %w; start the app in or below the folder of 'claviger dev', or set the variable to its world file", err)
	}
	collateral, err := collateralOf(world, getenv("CLAVIGER_SIM_COLLATERAL_AGE"))
	if err != nil {
		return nil, err
	}

	name := getenv("CLAVIGER_MACHINE")
	if name == "" {
		name, err = os.Hostname()
		if err != nil {
			return nil, err
		}
	}
	tcb := cmp.Or(getenv("CLAVIGER_SIM_TCB"), "up-to-date")
	if tcb != "up-to-date" && tcb != "out-of-date" {
		return nil, fmt.Errorf("CLAVIGER_SIM_TCB is %.40q; write out-of-date or up-to-date", tcb)
	}
	kind := getenv("CLAVIGER_SIM_KIND")
	if err := checkKind(kind); err != nil {
		return nil, fmt.Errorf("CLAVIGER_SIM_KIND %w", err)
	}
	image.Kind = cmp.Or(enclave.Kind(kind), image.Kind)

	machine, err := At(world, name, tcb == "out-of-date")
	if err != nil {
		return nil, fmt.Errorf("CLAVIGER_MACHINE: %w", err)
	}
	place, err := machine.Launch(image)
	if err != nil {
		return nil, fmt.Errorf("the simulated image: %w", err)
	}
	place.Collateral = collateral
	approver := filepath.Join(filepath.Dir(file), "dev-approver")
	if _, err := os.Stat(approver); err == nil { // 'claviger init app' creates this key
		place.Approver = approver
	}
	return place, nil
}

// collateralOf returns the source of collateral from the simulated Intel. If age is a duration, the source returns collateral of that age,
// as if the host had cached it.
func collateralOf(world *sim.World, age string) (platform.Source, error) {
	if age == "" {
		return world.Collateral, nil
	}
	d, err := time.ParseDuration(age)
	if err != nil || d < 0 {
		return nil, fmt.Errorf("CLAVIGER_SIM_COLLATERAL_AGE is %.40q; write a duration, such as 960h", age)
	}
	return func(ctx context.Context, quote []byte) (*attest.Collateral, error) {
		return world.CollateralAt(ctx, quote, world.Now().Add(-d))
	}, nil
}
