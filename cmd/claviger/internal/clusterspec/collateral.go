package clusterspec

import (
	"errors"
	"io/fs"
	"os"
	"slices"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/pcs"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/manage"
	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/internal/platform"
)

// CollateralServices returns the different collateral settings of the machines in the cluster folder dir, which need not exist.
// Each CAFile is a path in that folder. Settings that a machine would refuse are left out.
func CollateralServices(dir string) (services []platform.Collateral, err error) {
	if _, err := os.Stat(dir); errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	spec, err := Read(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	add := func(machine string, configuration []byte) {
		var c struct{ Collateral platform.Collateral }
		if decodeYAML(configuration, &c) != nil || !manage.AllowsCollateral(c.Collateral) {
			return
		}
		if c.Collateral.CAFile != "" {
			c.Collateral.CAFile = attachmentPath(dir, machine, manageapi.PCCSCAFile)
		}
		if !slices.Contains(services, c.Collateral) {
			services = append(services, c.Collateral)
		}
	}

	nodes, _, err := ReadNodes(dir, spec)
	if err != nil {
		return nil, err
	}
	for _, n := range nodes {
		add(n.Slot, n.Config)
	}
	if spec == nil {
		return services, nil
	}
	for _, m := range spec.Machines() {
		if m.Functions {
			add(m.Name, spec.FunctionsConfig(m))
		}
	}
	return services, nil
}

// PCCSSettings returns the settings for machines that use the PCCS at service.URL. If service.CA is set, the caller must save it
// in the cluster folder as manageapi.PCCSCAFile.
func PCCSSettings(service *platform.Collateral) (Settings, error) {
	if !manage.AllowsCollateral(platform.Collateral{Dir: manageapi.CollateralDir, URL: service.URL}) {
		return nil, cli.Usagef("%s: machines accept only an https:// URL whose host is not link-local", service.Names.URL)
	}
	verifier, err := attest.NewVerifier(attest.Config{Root: attest.IntelRoot()}) // any root of trust gives the same result
	if err != nil {
		return nil, err
	}
	if _, err := service.NewClient(pcs.Config{Verifier: verifier}); err != nil {
		return nil, &cli.UsageError{Err: err}
	}
	section := Settings{"url": service.URL}
	if service.CA != "" {
		section["ca_file"] = manageapi.PCCSCAFile
	}
	return Settings{"collateral": section}, nil
}
