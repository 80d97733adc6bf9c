package evidence

import (
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/snp"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/state"
)

func isAMD(key state.CollateralKey) bool { return key.TEE == string(attest.SNP) }

// forecastAMD checks the machines of one product against the bulletins that are not in effect yet. The result describes the first
// deadline at which a machine would be refused. It is nil if all bulletins are in effect already. A sighting is the last
// evidence with which a machine was admitted under one constraint.
func (j *Judge) forecastAMD(key state.CollateralKey, seen map[sightingKey]sighting, now time.Time) (*api.NextEvaluation, error) {
	known, haveSet := j.machine.Collateral(key)
	deadlines := snp.Deadlines(now)
	if !haveSet || len(deadlines) == 0 {
		return nil, nil
	}
	list, err := j.parseBundleCached(known.Bundle)
	if err != nil {
		return nil, err
	}
	type firmware struct {
		tcb  snp.TCB
		seen time.Time
	}
	e := newNextEvaluation(key)
	for _, deadline := range deadlines {
		refused := map[sightingKey]attest.Claims{}
		latest := map[[32]byte]firmware{} // by machine, the firmware of its latest sighting
		var failed error
		for k, s := range seen {
			v, err := j.verifier.Verify(s.facts.quote, list.Collateral, now, attest.WithGrace(j.Grace()), attest.WithAMDBulletinsAt(deadline))
			if err != nil { // this machine is already refused today
				failed = err
				continue
			}
			c := v.Claims()
			if s.at.After(latest[k.machine].seen) {
				latest[k.machine] = firmware{c.SNP.ReportedTCB, s.at}
			}
			if s.admits(v, now) != nil { // the constraint would refuse the machine
				refused[k] = c
			}
		}
		e.Machines = len(latest)
		if e.Machines == 0 {
			return nil, failed // no machine could be verified, so the fault may be in the revocation list
		}
		for k, c := range refused {
			// Drop a sighting if the machine's firmware has been updated since then. There are two exceptions. Reports that are signed with a
			// cloud provider's key all have the same machine id, so an update cannot be detected. And a member is judged by the report of its
			// last handshake, so it stays refused until a new launch replaces the sighting.
			if k.constraint != ForNodes && c.SNP.Provider == "" && c.SNP.ReportedTCB != latest[k.machine].tcb {
				delete(refused, k)
			}
		}
		if len(refused) > 0 {
			e.From = deadline
			j.describeRefused(e, refused)
			break
		}
	}
	return e, nil
}
