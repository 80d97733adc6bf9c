package operate

import (
	"bytes"
	"crypto/ed25519"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"slices"
	"strings"

	"github.com/claviger/claviger/cmd/claviger/internal/cluster"
	"github.com/claviger/claviger/cmd/claviger/internal/clusterspec"
	"github.com/claviger/claviger/cmd/claviger/internal/clusterstatus"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/cmd/internal/timeservers"
	"github.com/claviger/claviger/cmd/internal/userinput"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/kds/api"
)

const (
	pendingDir     = "pending"
	pendingJoinKey = pendingDir + "/" + manageapi.JoinKeyFile // a new join key stays here until the operators have signed for it
)

// desiredState is the state that the operators' folder describes. Its methods read and write that folder, and never
// contact a machine.
type desiredState struct {
	site
	pins, functionPins *clusterspec.Pins
	access             manageapi.Access
	prometheusFiles    map[string][]byte
}

// loadFolder reads the folder, and reports every mistake that can be found without contacting a machine.
func (d *desiredState) loadFolder(dir string) (err error) {
	if err := d.openFolder(dir); err != nil {
		return err
	}
	var world *sim.World
	if d.spec.Sim != nil {
		world, err = d.connectFlags().World()
		if err != nil {
			return err
		}
	}
	d.pins, err = d.spec.Image.Load(d.Streams, d.Dir, world)
	if err != nil {
		return err
	}
	d.functionPins, err = d.spec.Functions.Image.Load(d.Streams, d.Dir, world)
	if err != nil {
		return err
	}

	d.access, err = d.spec.Grants()
	if err != nil {
		return err
	}
	if own := publicKeyHex(d.keys[0]); d.access.RoleOf(own) != manageapi.Admin {
		return cli.Usagef(
			"%s does not list %s as an admin, so applying it would lock you out.\nAdd %s to access, or specify a listed key with --management-key",
			clusterspec.File, d.keyFiles[0], own)
	}
	var scraper api.ID
	d.prometheusFiles, scraper, err = makePrometheusFiles(&d.site)
	if err != nil {
		return err
	}
	if d.access.RoleOf(scraper.String()) == "" {
		d.access = append(d.access, manageapi.Grant{Role: manageapi.Metrics, Key: scraper, Name: "prometheus"})
	}

	for _, m := range d.spec.Machines() {
		if _, err := d.filesOf(m, api.ID{}); err != nil {
			return err
		}
	}
	return d.checkManualEdits()
}

// checkManualEdits fails if a node.yaml was edited by hand, because apply would overwrite or ignore the edit.
func (d *desiredState) checkManualEdits() error {
	configs, err := clusterspec.ReadConfigs(d.Dir)
	for _, slot := range slices.Sorted(maps.Keys(configs)) {
		sum, _ := manageapi.Folder(d.path(slot)).Read(clusterspec.SumFile)
		if string(bytes.TrimSpace(sum)) == clusterspec.Sum(configs[slot]) {
			continue // unchanged since it was generated
		}
		if d.spec.Nodes[slot] != "" && bytes.Equal(configs[slot], d.configOf(clusterspec.Machine{Name: slot})) {
			continue // apply would keep this file as it is
		}
		advice := "Move the change to " + clusterspec.File
		if !d.hasFile(clusterspec.File) {
			advice = "Give all nodes the same settings"
		}
		err = errors.Join(err, cli.Usagef("%s was edited by hand or added by 'cluster setup', and apply would discard that. %s, or delete the file",
			d.path(slot+"/"+clusterspec.NodeFile), advice))
	}
	return err
}

// checkGenesis verifies that the initial node policy allows only the pinned image. Otherwise the root secrets could go
// to code whose measurements come only from the machines themselves.
func (d *desiredState) checkGenesis() error {
	for _, line := range d.spec.Genesis.NodePolicy {
		if err := d.checkPinned(line); err != nil {
			return fmt.Errorf("genesis.node_policy allows unverified code: %w\nIn %s, set image.registers and image.firmware", err, d.path(clusterspec.File))
		}
	}
	return nil
}

// checkPinned verifies one constraint of genesis.node_policy against the pinned image.
func (d *desiredState) checkPinned(line string) error {
	c, err := userinput.ParseConstraint("genesis.node_policy", line)
	if err != nil {
		return err
	}
	return d.pins.Check(c.String())
}

// configOf returns the configuration that a machine should have. If a node's existing file has the right settings, it
// returns that file unchanged, because any change to the bytes would cause a restart.
func (d *desiredState) configOf(m clusterspec.Machine) []byte {
	if m.Functions {
		return d.spec.FunctionsConfig(m)
	}
	isNew := !d.hasFile(manageapi.ClusterFile)
	generated := d.spec.NodeConfig(m.Name, isNew && m.Name == d.spec.Slots()[0])
	if old, err := manageapi.Folder(d.path(m.Name)).Read(clusterspec.NodeFile); err == nil && clusterspec.SameSettings(old, generated, isNew) {
		return old
	}
	return generated
}

// renderClusterFile returns cluster.json with the nodes of cluster.yaml as its endpoints. It keeps the old endpoints until
// at least one of those nodes is known to be a member, so that the file always leads to the cluster.
func (d *desiredState) renderClusterFile(view *clusterstatus.View) ([]byte, error) {
	file, err := clusterfile.Read(d.path(manageapi.ClusterFile))
	if err != nil {
		return nil, err
	}
	endpoints := []string{}
	known := false
	for _, m := range d.spec.KeyNodes() {
		endpoints = append(endpoints, m.API())
		known = known || slices.Contains(file.Endpoints, m.API()) || memberOf(view, m.Name).APIAddr == m.API()
	}
	if known {
		file.Endpoints = endpoints
	}
	raw, err := json.MarshalIndent(file, "", "  ")
	return append(raw, '\n'), err
}

func (d *desiredState) writeEndpoints(view *clusterstatus.View) error {
	raw, err := d.renderClusterFile(view)
	if err != nil {
		return err
	}
	if old, _ := os.ReadFile(d.path(manageapi.ClusterFile)); bytes.Equal(old, raw) {
		return nil
	}
	return files.Replace(d.path(manageapi.ClusterFile), raw)
}

// publicKeyOfSeedFile returns the public key for the contents of a secret key file, or zero if they are malformed.
func publicKeyOfSeedFile(file []byte) api.ID {
	seed, err := hex.DecodeString(strings.TrimSpace(string(file)))
	if err != nil || len(seed) != ed25519.SeedSize {
		return api.ID{}
	}
	return api.ID(ed25519.NewKeyFromSeed(seed).Public().(ed25519.PublicKey))
}

// findJoinKey searches the folder for the join key with the given public key, and returns the contents of its file. If
// there is no such key, it returns any other join key from a node's subfolder, or nil.
func (d *desiredState) findJoinKey(public api.ID) (found []byte) {
	names, _ := fs.Glob(os.DirFS(d.Dir), "*/"+manageapi.JoinKeyFile)
	for _, name := range names {
		key, err := cluster.ReadOperator(d.Streams, d.path(name))
		if err != nil {
			continue
		}
		file := fmt.Appendf(nil, "%x\n", key.Seed())
		if publicKeyOfSeedFile(file) == public {
			return file
		}
		if name != pendingJoinKey {
			found = file
		}
	}
	return found
}

// filesOf returns all files that a machine should have. It includes a join key only if the folder has the one with the
// public key joinKey. Otherwise the machine keeps the join key that it has.
func (d *desiredState) filesOf(m clusterspec.Machine, joinKey api.ID) (manageapi.Stage, error) {
	config := d.configOf(m)
	stage, err := clusterspec.Attachments(d.Streams, d.Dir, m.Name, config)
	if err != nil {
		return stage, err
	}
	admin := d.access[slices.IndexFunc(d.access, func(g manageapi.Grant) bool { return g.Role == manageapi.Admin })]
	stage.Files[manageapi.ConfigFile] = config
	stage.Files[manageapi.AccessFile] = d.access.Marshal()
	stage.Files[manageapi.SetupKeyFile] = fmt.Appendln(nil, admin.Key)
	stage.Files[timeservers.File] = timeservers.Marshal(d.spec.TimeServers)
	if key := d.findJoinKey(joinKey); key != nil && publicKeyOfSeedFile(key) == joinKey && !m.Functions {
		stage.Files[manageapi.JoinKeyFile] = key
	}
	if d.hasFile(manageapi.ClusterFile) {
		stage.Files[manageapi.ClusterFile], err = d.renderClusterFile(&clusterstatus.View{})
	}
	return stage, err
}

// changesOf returns the files that differ on a machine. They are split into those that can be sent now, and those that
// take effect only with a restart, and so are sent just before one.
func (d *desiredState) changesOf(m *machine, joinKey api.ID) (now manageapi.Stage, atRestart map[string][]byte, err error) {
	now, err = d.filesOf(m.Machine, joinKey)
	atRestart = map[string][]byte{}
	recovery, _ := manageapi.Folder(d.Dir).Read(clusterspec.RecoverySectionFile)
	for _, name := range []string{manageapi.ConfigFile, manageapi.PCCSCAFile, manageapi.StoreCAFile} {
		content := now.Files[name]
		started := m.Status.Started[name]
		// A node that was recovered has started with the recovery section appended to its configuration.
		isRunning := started == sha256.Sum256(content) || started == sha256.Sum256(slices.Concat(content, recovery))
		if m.isServing() && content != nil && !isRunning && !clusterspec.DiffersOnlyInMinEpoch(d.Dir, started, content) {
			atRestart[name] = content
		}
	}
	whole := maps.Clone(now.Files)
	maps.DeleteFunc(now.Files, func(name string, content []byte) bool {
		return atRestart[name] != nil || m.Status.Files[name] == sha256.Sum256(content)
	})
	if now.Files[manageapi.PublicCertFile] != nil || now.Files[manageapi.PublicKeyFile] != nil { // a node checks them as a pair
		now.Files[manageapi.PublicCertFile] = whole[manageapi.PublicCertFile]
		now.Files[manageapi.PublicKeyFile] = whole[manageapi.PublicKeyFile]
	}
	return now, atRestart, err
}

// writeFolder updates the generated files in the operators' folder. Before the bootstrap, view is nil.
func (d *desiredState) writeFolder(view *clusterstatus.View) error {
	if view == nil {
		view = &clusterstatus.View{}
	} else if err := errors.Join(clusterspec.SavePolicy(d.Dir, &view.Cluster), d.writeEndpoints(view)); err != nil {
		return err
	}
	if !d.hasFile(clusterspec.File) {
		newFiles := []files.New{
			{Name: files.Ignore, Content: clusterspec.GitIgnore},
			{Name: clusterspec.File, Content: string(d.spec.Marshal())},
		}
		if _, err := files.CreateAll(d.Dir, newFiles); err != nil {
			return err
		}
	}
	for _, name := range slices.Sorted(maps.Keys(d.prometheusFiles)) { // this order writes the key before its certificate
		if err := writeUnlessNil(d.path(prometheusDir), name, d.prometheusFiles[name]); err != nil {
			return err
		}
	}
	joinKey := d.findJoinKey(view.Moves.Key)
	for _, m := range d.spec.KeyNodes() {
		if err := d.writeNodeFiles(m, joinKey); err != nil {
			return err
		}
	}
	return d.removeObsolete(view)
}

// writeNodeFiles writes a node's configuration, its checksum and the join key into the node's subfolder.
func (d *desiredState) writeNodeFiles(m clusterspec.Machine, joinKey []byte) error {
	dir := d.path(m.Name)
	config := d.configOf(m)
	if err := writeUnlessNil(dir, clusterspec.NodeFile, config); err != nil {
		return err
	}
	if err := writeUnlessNil(dir, clusterspec.SumFile, []byte(clusterspec.Sum(config))); err != nil {
		return err
	}
	return writeUnlessNil(dir, manageapi.JoinKeyFile, joinKey)
}

func writeUnlessNil(dir, name string, content []byte) error {
	if content == nil {
		return nil
	}
	return clusterspec.Write(dir, name, content)
}

// removeObsolete deletes pending signatures that the cluster can no longer accept, a pending join key that is now in
// force, and the generated files of nodes that have left. It keeps the data that was collected from those nodes.
func (d *desiredState) removeObsolete(view *clusterstatus.View) error {
	obsolete, _ := fs.Glob(os.DirFS(d.Dir), pendingDir+"/statement-*.json")
	obsolete = slices.DeleteFunc(obsolete, func(name string) bool {
		return strings.HasPrefix(name, pendingPrefix(view.Epoch, view.AdminSequence+1))
	})
	if key, err := manageapi.Folder(d.Dir).Read(pendingJoinKey); err == nil && publicKeyOfSeedFile(key) == view.Moves.Key {
		obsolete = append(obsolete, pendingJoinKey)
	}
	configs, err := clusterspec.ReadConfigs(d.Dir)
	for slot := range configs {
		if d.spec.Nodes[slot] == "" && memberOf(view, slot).Slot == "" {
			obsolete = append(obsolete, slot+"/"+clusterspec.NodeFile, slot+"/"+clusterspec.SumFile, slot+"/"+manageapi.JoinKeyFile)
		}
	}
	for _, name := range obsolete {
		err = errors.Join(err, manageapi.Folder(d.Dir).Remove(name))
	}
	return err
}
