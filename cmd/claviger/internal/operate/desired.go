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
	pendingJoinKey = pendingDir + "/" + manageapi.JoinKeyFile // until the operators have signed for it
)

// desired is the state that the folder asks for. It contacts no machine.
type desired struct {
	site
	pins, functionPins *clusterspec.Pins
	access             manageapi.Access
	scrape             map[string][]byte // the files for Prometheus
}

// load refuses every mistake that the folder alone can show.
func (d *desired) load(dir string) (err error) {
	if err := d.open(dir); err != nil {
		return err
	}
	var world *sim.World
	if d.spec.Sim != nil {
		if world, err = d.connection().World(); err != nil {
			return err
		}
	}
	if d.pins, err = d.spec.Image.Load(d.Streams, d.Dir, world); err != nil {
		return err
	}
	if d.functionPins, err = d.spec.Functions.Image.Load(d.Streams, d.Dir, world); err != nil {
		return err
	}
	if d.access, err = d.spec.Grants(); err != nil {
		return err
	}
	if own := publicKey(d.keys[0]); d.access.RoleOf(own) != manageapi.Admin {
		return cli.Usagef("%s does not list %s as an admin, so applying it would lock you out.\nAdd %s to access, or specify a listed key with --management-key", clusterspec.File, d.keyFiles[0], own)
	}
	var scraper api.ID
	if d.scrape, scraper, err = scrapeFiles(&d.site); err != nil {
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
	return d.checkEdits()
}

// checkEdits refuses to overwrite or ignore a node.yaml that somebody has edited.
func (d *desired) checkEdits() error {
	configs, err := clusterspec.ReadConfigs(d.Dir)
	for _, slot := range slices.Sorted(maps.Keys(configs)) {
		sum, _ := manageapi.Folder(d.path(slot)).Read(clusterspec.SumFile)
		if string(bytes.TrimSpace(sum)) == clusterspec.Sum(configs[slot]) || (d.spec.Nodes[slot] != "" && bytes.Equal(configs[slot], d.configOf(clusterspec.Machine{Name: slot}))) {
			continue
		}
		advice := "Move the change to " + clusterspec.File
		if !d.has(clusterspec.File) {
			advice = "Give all nodes the same settings"
		}
		err = errors.Join(err, cli.Usagef("%s was edited by hand or added by 'cluster setup', and apply would discard that. %s, or delete the file", d.path(slot+"/"+clusterspec.NodeFile), advice))
	}
	return err
}

// checkGenesis refuses to give the root secrets to code that only the machines themselves have vouched for.
func (d *desired) checkGenesis() error {
	for _, line := range d.spec.Genesis.NodePolicy {
		c, err := userinput.ParseConstraint("genesis.node_policy", line)
		if err == nil {
			err = d.pins.Check(c.String())
		}
		if err != nil {
			return fmt.Errorf("genesis.node_policy allows unverified code: %w\nIn %s, set image.registers and image.firmware", err, d.path(clusterspec.File))
		}
	}
	return nil
}

// configOf keeps a node's file while it has the right settings. Other bytes would cost the node a restart.
func (d *desired) configOf(m clusterspec.Machine) []byte {
	if m.Functions {
		return d.spec.FunctionsConfig(m)
	}
	isNew := !d.has(manageapi.ClusterFile)
	generated := d.spec.NodeConfig(m.Name, isNew && m.Name == d.spec.Slots()[0])
	if old, err := manageapi.Folder(d.path(m.Name)).Read(clusterspec.NodeFile); err == nil && clusterspec.SameSettings(old, generated, isNew) {
		return old
	}
	return generated
}

// clusterFile returns cluster.json with the described nodes as its endpoints. It keeps the old endpoints until one of these
// nodes is known to be a member, so that nobody loses the way to the cluster.
func (d *desired) clusterFile(view *clusterstatus.View) ([]byte, error) {
	file, err := clusterfile.Read(d.path(manageapi.ClusterFile))
	if err != nil {
		return nil, err
	}
	endpoints, known := []string{}, false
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

func (d *desired) writeEndpoints(view *clusterstatus.View) error {
	raw, err := d.clusterFile(view)
	if old, _ := os.ReadFile(d.path(manageapi.ClusterFile)); err != nil || bytes.Equal(old, raw) {
		return err
	}
	return files.Replace(d.path(manageapi.ClusterFile), raw)
}

func keyID(file []byte) api.ID {
	seed, err := hex.DecodeString(strings.TrimSpace(string(file)))
	if err != nil || len(seed) != ed25519.SeedSize {
		return api.ID{}
	}
	return api.ID(ed25519.NewKeyFromSeed(seed).Public().(ed25519.PublicKey))
}

// joinKey returns the file of the join key with this public key. Failing that it returns another one of a node, or nil.
func (d *desired) joinKey(public api.ID) (found []byte) {
	names, _ := fs.Glob(os.DirFS(d.Dir), "*/"+manageapi.JoinKeyFile)
	for _, name := range names {
		key, err := cluster.ReadOperator(d.Streams, d.path(name))
		if err != nil {
			continue
		}
		if file := fmt.Appendf(nil, "%x\n", key.Seed()); keyID(file) == public {
			return file
		} else if name != pendingJoinKey {
			found = file
		}
	}
	return found
}

// filesOf returns all that a machine should have. A folder that lacks the join key in force leaves the machine's alone.
func (d *desired) filesOf(m clusterspec.Machine, joinKey api.ID) (manageapi.Stage, error) {
	config := d.configOf(m)
	stage, err := clusterspec.Attachments(d.Streams, d.Dir, m.Name, config)
	if err != nil {
		return stage, err
	}
	admin := d.access[slices.IndexFunc(d.access, func(g manageapi.Grant) bool { return g.Role == manageapi.Admin })]
	maps.Copy(stage.Files, map[string][]byte{manageapi.ConfigFile: config, manageapi.AccessFile: d.access.Marshal(), manageapi.SetupKeyFile: fmt.Appendln(nil, admin.Key),
		timeservers.File: timeservers.Marshal(d.spec.TimeServers)})
	if key := d.joinKey(joinKey); key != nil && keyID(key) == joinKey && !m.Functions {
		stage.Files[manageapi.JoinKeyFile] = key
	}
	if d.has(manageapi.ClusterFile) {
		stage.Files[manageapi.ClusterFile], err = d.clusterFile(&clusterstatus.View{})
	}
	return stage, err
}

// changesOf splits the files that a machine lacks into those that it can take now, and those that need a restart.
func (d *desired) changesOf(m *machine, joinKey api.ID) (now manageapi.Stage, atRestart map[string][]byte, err error) {
	now, err = d.filesOf(m.Machine, joinKey)
	atRestart = map[string][]byte{}
	recovery, _ := manageapi.Folder(d.Dir).Read(clusterspec.RecoverySectionFile)
	for _, name := range []string{manageapi.ConfigFile, manageapi.PCCSCAFile, manageapi.StoreCAFile} {
		content, started := now.Files[name], m.Status.Started[name]
		isRunning := started == sha256.Sum256(content) || started == sha256.Sum256(slices.Concat(content, recovery))
		if m.serves() && content != nil && !isRunning && !clusterspec.DiffersOnlyInMinEpoch(d.Dir, started, content) {
			atRestart[name] = content
		}
	}
	whole := maps.Clone(now.Files)
	maps.DeleteFunc(now.Files, func(name string, content []byte) bool {
		return atRestart[name] != nil || m.Status.Files[name] == sha256.Sum256(content)
	})
	if now.Files[manageapi.PublicCertFile] != nil || now.Files[manageapi.PublicKeyFile] != nil { // a node checks them as a pair
		now.Files[manageapi.PublicCertFile], now.Files[manageapi.PublicKeyFile] = whole[manageapi.PublicCertFile], whole[manageapi.PublicKeyFile]
	}
	return now, atRestart, err
}

// writeFolder updates the generated files. View is nil before the bootstrap.
func (d *desired) writeFolder(view *clusterstatus.View) (err error) {
	write := func(dir, name string, content []byte) {
		if err == nil && content != nil {
			err = clusterspec.Write(dir, name, content)
		}
	}
	if view == nil {
		view = &clusterstatus.View{}
	} else {
		err = errors.Join(clusterspec.SavePolicy(d.Dir, &view.Cluster), d.writeEndpoints(view))
	}
	if err == nil && !d.has(clusterspec.File) {
		_, err = files.CreateAll(d.Dir, []files.New{{Name: files.Ignore, Content: clusterspec.GitIgnore}, {Name: clusterspec.File, Content: string(d.spec.Marshal())}})
	}
	for _, name := range slices.Sorted(maps.Keys(d.scrape)) { // the key comes before its certificate
		write(d.path(prometheusDir), name, d.scrape[name])
	}
	joinKey := d.joinKey(view.Moves.Key)
	for _, m := range d.spec.KeyNodes() {
		config := d.configOf(m)
		write(d.path(m.Name), clusterspec.NodeFile, config)
		write(d.path(m.Name), clusterspec.SumFile, []byte(clusterspec.Sum(config)))
		write(d.path(m.Name), manageapi.JoinKeyFile, joinKey)
	}
	if err != nil {
		return err
	}
	return d.removeObsolete(view)
}

// removeObsolete removes signatures that can no longer count, and the configuration of nodes that are gone. Their data stays.
func (d *desired) removeObsolete(view *clusterstatus.View) error {
	obsolete, _ := fs.Glob(os.DirFS(d.Dir), pendingDir+"/statement-*.json")
	obsolete = slices.DeleteFunc(obsolete, func(name string) bool {
		return strings.HasPrefix(name, pendingPrefix(view.Epoch, view.AdminSequence+1))
	})
	if key, err := manageapi.Folder(d.Dir).Read(pendingJoinKey); err == nil && keyID(key) == view.Moves.Key {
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
