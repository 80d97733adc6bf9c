package clusterspec

import (
	"errors"
	"fmt"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/config"
	"github.com/claviger/claviger/cmd/internal/fnd"
	"github.com/claviger/claviger/cmd/internal/kdsd"
	"github.com/claviger/claviger/cmd/internal/manage"
)

// CheckDeliverable reports the mistakes in s for which a machine would refuse its configuration or fail to start. Parse
// accepts them, so that they do not prevent a snapshot or a recovery.
func (s *Spec) CheckDeliverable() error {
	if err := s.checkPorts(); err != nil {
		return err
	}
	if err := checkNodeSettings(s.NodeConfig(s.Slots()[0], withoutGenesis)); err != nil {
		return fmt.Errorf("settings: %w", err)
	}
	for _, m := range s.Machines() {
		if !m.Functions {
			continue
		}
		if err := checkFunctionSettings(s.FunctionsConfig(m)); err != nil {
			return fmt.Errorf("functions.settings: %w", err)
		}
	}
	return nil
}

// checkPorts fails if two machines on one host need the same port.
func (s *Spec) checkPorts() error {
	nameAt := map[string]string{}
	for _, m := range s.Machines() {
		addresses := []string{m.addressOn(m.Host, 0), m.Management()}
		if !m.Functions {
			addresses = append(addresses, m.API())
		}
		for _, address := range addresses {
			if other := nameAt[address]; other != "" {
				return fmt.Errorf("%s and %s both need %s. Give each machine its own host or its own ports", other, m.Name, address)
			}
			nameAt[address] = m.Name
		}
	}
	return nil
}

var errCollateralRule = errors.New("a configuration that is sent over the network must have " + manage.CollateralRule)

func checkNodeSettings(raw []byte) error {
	c, err := config.Parse[kdsd.SetupConfig](raw)
	if err != nil {
		return err
	}
	if !manage.AllowsCollateral(c.Collateral) {
		return errCollateralRule
	}
	if c.ArchiveServer != "" {
		return errors.New("a configuration that is sent over the network must have no archive_server")
	}
	_, err = c.Log.Logger(&cli.Streams{})
	return err
}

func checkFunctionSettings(raw []byte) error {
	c, err := config.Parse[fnd.SetupConfig](raw)
	if err != nil {
		return err
	}
	if !manage.AllowsCollateral(c.Collateral) {
		return errCollateralRule
	}
	_, logErr := c.Log.Logger(&cli.Streams{})
	return errors.Join(c.CheckValues(), c.Collateral.Resolve("."), logErr)
}
