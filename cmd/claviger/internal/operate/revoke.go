package operate

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterfolder"
	"github.com/claviger/claviger/cmd/claviger/internal/clusterspec"
	"github.com/claviger/claviger/cmd/claviger/internal/nodesetup"
	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/kds/api"
)

// probeTimeout is short, so that one machine that hangs does not delay a revocation on the others for long.
const probeTimeout = 10 * time.Second

// incompleteRevocationFile exists while a machine has not confirmed a revocation. Later runs need it, because the machines that
// answer no longer show that a key was revoked.
const incompleteRevocationFile = pendingDir + "/incomplete-revocation.txt"

const incompleteRevocationText = "A machine may still accept a revoked management key. 'claviger cluster apply' deletes this file when none does.\n"

// probedMachine is a machine whose management API was asked for its status, without attestation. Probing needs neither the
// quorum nor valid collateral. Because the machine is not attested, it may receive only files that are not secret.
type probedMachine struct {
	*machine
	status manageapi.Status
}

// probeMachine reads a machine's status without attesting it, and records any failure in the result's problem field. A machine
// that has no admin key yet does not count as a failure, because it has no keys to revoke.
func (s *site) probeMachine(ctx context.Context, described clusterspec.Machine) probedMachine {
	ctx, cancel := context.WithTimeout(ctx, min(s.Timeout, probeTimeout))
	defer cancel()
	m := probedMachine{machine: &machine{Machine: described}}
	m.problem = s.connectWithRole(ctx, m.machine, manageapi.Admin)
	if m.problem == nil {
		m.problem = m.remote.Call(ctx, manageapi.StatusPath, nil, &m.status)
		return m
	}
	if errors.Is(m.problem, nodesetup.ErrForeign) && s.connectUnclaimed(ctx, m.machine, m.problem) == nil {
		err := m.remote.Call(ctx, manageapi.StatusPath, nil, &m.status)
		if err == nil && !m.status.Claimed {
			m.problem = nil
		}
	}
	return m
}

func (s *site) probeAll(ctx context.Context, described []clusterspec.Machine) []probedMachine {
	machines := make([]probedMachine, len(described))
	var probing sync.WaitGroup
	for i := range described {
		probing.Go(func() { machines[i] = s.probeMachine(ctx, described[i]) })
	}
	probing.Wait()
	return machines
}

// rolesOf returns the role of each key, in hex, that a machine accepts.
func rolesOf(status manageapi.Status) map[string]manageapi.Role {
	roles := map[string]manageapi.Role{}
	for _, g := range status.Access {
		roles[g.Key.String()] = g.Role
	}
	if status.SetupKey != "" {
		roles[status.SetupKey] = manageapi.Admin
	}
	return roles
}

// grantsTooMuch reports whether a machine accepts a key that cluster.yaml does not list, or lists with a lower role.
func (a *applier) grantsTooMuch(status manageapi.Status) bool {
	for key, role := range rolesOf(status) {
		if !a.access.RoleOf(key).Includes(role) {
			return true
		}
	}
	return false
}

// planRevocations returns a step for each machine that grants too much. A folder without cluster.yaml revokes nothing, because
// its list of keys is only a guess.
func (a *applier) planRevocations(machines []probedMachine) (steps []step) {
	if !a.hasFile(clusterspec.File) {
		return nil
	}
	for _, m := range machines {
		if a.grantsTooMuch(m.status) {
			steps = append(steps, step{
				text: fmt.Sprintf("replace the management keys of %s at %s%s", m, m.Management(), describeAccess(m.status, a.access)),
				run:  func(ctx context.Context) error { return a.replaceKeys(ctx, m.Machine) },
			})
		}
	}
	return steps
}

// replaceKeys sends the management keys of cluster.yaml. The request bypasses the lease by naming no holder, because a run with
// the revoked key may be holding the lease.
func (a *applier) replaceKeys(ctx context.Context, to clusterspec.Machine) error {
	m := a.probeMachine(ctx, to)
	if m.problem != nil {
		return m.problem
	}
	if err := a.checkNoneRevoked(m.Machine, m.status); err != nil {
		return err
	}
	if interim := a.interimAccess(m.machine); interim != nil {
		if err := a.sendPublic(ctx, m, manageapi.Stage{Files: map[string][]byte{manageapi.AccessFile: interim}}); err != nil {
			return err
		}
		m = a.probeMachine(ctx, to)
		if m.problem != nil {
			return m.problem
		}
	}
	keys, err := a.publicFiles(manageapi.AccessFile, manageapi.SetupKeyFile)
	if err != nil {
		return err
	}
	return a.sendPublic(ctx, m, manageapi.Stage{Files: keys})
}

// interimAccess returns nil unless the connection's own key is about to lose the admin role. A machine does not let a key
// revoke itself. So the caller first sends the returned access file, which adds the new keys and keeps the connection's key
// as an admin, and then connects again.
func (a *applier) interimAccess(m *machine) []byte {
	old := publicKeyHex(m.key)
	if a.access.RoleOf(old) == manageapi.Admin {
		return nil
	}
	id, _ := api.ParseID(old)
	others := slices.DeleteFunc(slices.Clone(a.access), func(g manageapi.Grant) bool { return g.Key == id })
	return append(others, manageapi.Grant{Role: manageapi.Admin, Key: id}).Marshal()
}

// publicFiles returns the named files, which must be the same for all machines.
func (a *applier) publicFiles(names ...string) (map[string][]byte, error) {
	stage, err := a.filesOf(a.spec.KeyNodes()[0], api.ID{}) // any machine will do, and no join key is needed
	maps.DeleteFunc(stage.Files, func(name string, _ []byte) bool { return !slices.Contains(names, name) })
	return stage.Files, err
}

// sendPublic sends files that are not secret to a machine that was not attested. It adds cluster.json to them, so that a machine
// with the data of another cluster refuses them all.
func (a *applier) sendPublic(ctx context.Context, m probedMachine, stage manageapi.Stage) error {
	ctx, cancel := context.WithTimeout(ctx, min(a.Timeout, responseTimeout))
	defer cancel()
	clusterFile, err := a.clusterFileOf(m.Machine)
	if err != nil {
		return err
	}
	withClusterFile := map[string][]byte{manageapi.ClusterFile: clusterFile}
	maps.Copy(withClusterFile, stage.Files)
	stage.Files = withClusterFile
	return m.remote.Stage(ctx, stage)
}

// executeRevocations records the revocation as incomplete before it changes a machine, because the run may be interrupted
// before checkRevoked.
func (a *applier) executeRevocations(ctx context.Context, revocations []step) error {
	var steps []step
	for _, revocation := range revocations {
		steps = append(steps, step{text: revocation.text, run: func(ctx context.Context) error {
			_ = a.recordIncompleteRevocation() // a folder that cannot be written must not block a revocation
			return revocation.run(ctx)
		}})
	}
	return a.executeIndependently(ctx, steps)
}

// executeIndependently shows a plan whose steps do not depend on each other. If the operator confirms it, it runs every step,
// and prints the failures.
func (a *applier) executeIndependently(ctx context.Context, steps []step) error {
	if len(steps) == 0 {
		return nil
	}
	a.showPlan(steps)
	if err := a.confirm(ctx, "apply this plan"); err != nil {
		return err
	}
	for i, s := range steps {
		a.printProgress("[%d/%d] %s", i+1, len(steps), s.title())
		if err := s.run(ctx); err != nil && ctx.Err() == nil {
			a.Streams.Notice(fmt.Sprintf("failed to %s: %v", s.title(), err))
		}
	}
	return ctx.Err()
}

// checkRevoked asks all machines again, and names each one that may still accept a revoked key. It records in the folder
// whether there is such a machine.
func (a *applier) checkRevoked(ctx context.Context) error {
	var missed []error
	for _, m := range a.probeAll(ctx, a.spec.Machines()) {
		if m.problem != nil {
			missed = append(missed, fmt.Errorf("%s: %w", m, m.problem))
		} else if a.grantsTooMuch(m.status) {
			missed = append(missed, fmt.Errorf("%s: it still has the old keys", m))
		}
	}
	if len(missed) == 0 {
		a.printProgress("All machines of %s have revoked the keys.", clusterspec.File)
		return manageapi.Folder(a.Dir).Remove(incompleteRevocationFile)
	}
	incomplete := fmt.Errorf("THE REVOCATION IS INCOMPLETE. These machines have not confirmed it, and may still accept the revoked keys:\n%w\n"+
		"Resolve the errors above, and repeat this command. If a machine never answers, replace it in %s and destroy it", errors.Join(missed...), clusterspec.File)
	return errors.Join(incomplete, a.recordIncompleteRevocation())
}

func (a *applier) recordIncompleteRevocation() error {
	return clusterfolder.Write(a.Dir, incompleteRevocationFile, []byte(incompleteRevocationText))
}

// checkNoneRevoked fails if a key of this folder was revoked on a machine after this run began. A revocation does not wait for
// the lease, so a run that waited at a prompt would otherwise grant the key again.
func (a *applier) checkNoneRevoked(m clusterspec.Machine, status manageapi.Status) error {
	current := rolesOf(status)
	for key, before := range a.rolesAtStart[m] {
		wasRevoked := !current[key].Includes(before)
		if wasRevoked && !current[key].Includes(a.access.RoleOf(key)) { // and this run would grant it again
			return fmt.Errorf("somebody has revoked the key %+.16q on %s during this run, but your %s still lists it. Get the current folder from the other operators",
				key, m.Name, clusterspec.File)
		}
	}
	return nil
}

// checkNoneRevokedAnywhere applies checkNoneRevoked to every machine that answered when this run began. A machine that was
// silent or new at that time cannot show a revocation itself, so the others must be asked before it gets any keys.
//
// replaceKeys does not use this check, because one lying machine could then block a revocation on all others.
func (a *applier) checkNoneRevokedAnywhere(ctx context.Context) error {
	for _, m := range a.probeAll(ctx, slices.Collect(maps.Keys(a.rolesAtStart))) {
		listsItsKeys := m.authorized && m.problem == nil
		refusesOurKey := errors.Is(m.problem, nodesetup.ErrForeign) // its status then lists no keys, so all count as revoked
		if !listsItsKeys && !refusesOurKey {
			continue
		}
		if err := a.checkNoneRevoked(m.Machine, m.status); err != nil {
			return err
		}
	}
	return ctx.Err()
}
