package operate

import (
	"bytes"
	"crypto/ed25519"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterfolder"
	"github.com/claviger/claviger/cmd/claviger/internal/clusterspec"
	"github.com/claviger/claviger/cmd/claviger/internal/clusterstatus"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/claviger/internal/minimums"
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
	now                time.Time // when the folder was read, by the clock of the simulated world if there is one
	access             manageapi.Access
	prometheusFiles    map[string][]byte
}

// loadFolder reads the folder, and reports every mistake that can be found without contacting a machine.
func (d *desiredState) loadFolder(dir string) (err error) {
	if err := d.openFolder(dir); err != nil {
		return err
	}
	d.Spec = d.spec
	if err := errors.Join(d.spec.CheckDeliverable(), d.checkHooks()); err != nil {
		return cli.Usagef("%s: %w", d.path(clusterspec.File), err)
	}
	d.now = time.Now()
	var world *sim.World
	if d.spec.Sim != nil {
		world, err = d.connectFlags().World()
		if err != nil {
			return err
		}
	}
	if world != nil {
		d.now = world.Now()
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
			"%s does not list %s as an admin, so applying it would lock you out.\nSpecify a listed key with --management-key. "+
				"If your key is new, add %s to access. Never add a key that the operators have revoked",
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

	// Assemble each machine's files only to find errors in them. No join key is needed for that.
	for _, m := range d.spec.Machines() {
		if _, err := d.filesOf(m, api.ID{}); err != nil {
			return err
		}
	}
	return d.checkManualEdits()
}

// checkManualEdits fails if a node.yaml was edited by hand, because apply would overwrite or ignore the edit.
func (d *desiredState) checkManualEdits() error {
	nodes, copies, err := clusterspec.ReadNodes(d.Dir, d.spec)
	if err != nil {
		return err
	}
	clusterspec.AnnounceCopies(d.Streams, copies)
	advice := "Move the change to " + clusterspec.File
	if !d.hasFile(clusterspec.File) {
		advice = "Give all nodes the same settings"
	}
	for _, n := range nodes {
		if n.Manual {
			err = errors.Join(err,
				cli.Usagef("%s was edited by hand or added outside cluster.yaml, and apply would discard that. %s, or delete the file", n.File(), advice))
		}
	}
	return err
}

// checkGuessedAccess guards against applying an outdated copy of the folder. Without a cluster.yaml, the folder's list of
// management keys is only a guess. If the machine has a key that is not in that list, the key came from a cluster.yaml
// that this copy lacks. Applying the folder would revoke the key, so checkGuessedAccess fails.
func (d *desiredState) checkGuessedAccess(m *machine) error {
	if d.hasFile(clusterspec.File) {
		return nil
	}
	for _, g := range m.Status.Access {
		if d.access.RoleOf(g.Key.String()) == "" {
			return cli.Usagef("%s is missing, but %s has the management key %+.40q, so the cluster has been managed with such a file.\n"+
				"Get the current folder from version control or from another operator", d.path(clusterspec.File), m, g.Name)
		}
	}
	return nil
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

// configOf returns the configuration that a machine should have.
func (d *desiredState) configOf(m clusterspec.Machine) ([]byte, error) {
	if m.Functions {
		return d.spec.FunctionsConfig(m), nil
	}
	nodes, _, err := clusterspec.ReadNodes(d.Dir, d.spec)
	if err != nil {
		return nil, err
	}
	return nodes[slices.IndexFunc(nodes, func(n clusterspec.Node) bool { return n.Slot == m.Name })].Config, nil
}

// readClusterFile returns cluster.json with the nodes of cluster.yaml as its endpoints. It keeps the old endpoints until
// at least one of those nodes is known to be a member, so that the file always leads to the cluster.
func (d *desiredState) readClusterFile(view *clusterstatus.View) (*clusterfile.File, error) {
	file, err := clusterfile.Read(d.path(manageapi.ClusterFile))
	if err != nil {
		return nil, err
	}
	endpoints := []string{}
	hasMember := false
	for _, m := range d.spec.KeyNodes() {
		endpoints = append(endpoints, m.API())
		hasMember = hasMember || slices.Contains(file.Endpoints, m.API()) || memberOf(view, m.Name).APIAddr == m.API()
	}
	if hasMember {
		file.Endpoints = endpoints
	}
	return file, nil
}

// clusterFileOf returns the cluster.json that a machine should have. That of a function host also has the minimums.
func (d *desiredState) clusterFileOf(m clusterspec.Machine) ([]byte, error) {
	file, err := d.readClusterFile(&clusterstatus.View{})
	if err != nil {
		return nil, err
	}
	switch {
	case !m.Functions: // a node has its minimums in its configuration
	case d.nodePolicy.Version > 0:
		// The cluster goes first. The folder may lag behind it, or record a node policy that a restore has lost.
		file.Require(d.epoch, d.nodePolicy)
	default:
		// A damaged record must not block a revocation. readCluster reports it afterwards.
		_ = minimums.AddFolderMinimums(file, d.path(manageapi.ClusterFile))
	}
	return file.Marshal()
}

func (d *desiredState) writeEndpoints(view *clusterstatus.View) error {
	file, err := d.readClusterFile(view)
	if err != nil {
		return err
	}
	raw, err := file.Marshal()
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

// findJoinKey searches the folder for the join key with the given public key, and returns the contents of its file. If the
// public key is zero, as before the bootstrap, it returns any join key from a node's subfolder. It returns nil if it finds none.
func (d *desiredState) findJoinKey(public api.ID) (fallback []byte) {
	names, _ := fs.Glob(os.DirFS(d.Dir), "*/"+manageapi.JoinKeyFile)
	for _, name := range names {
		key, err := files.ReadOperator(d.Streams, d.path(name))
		if err != nil {
			continue
		}
		file := fmt.Appendf(nil, "%x\n", key.Seed())
		if publicKeyOfSeedFile(file) == public {
			return file
		}
		if name != pendingJoinKey && public.IsZero() {
			fallback = file
		}
	}
	return fallback
}

// filesOf returns all files that a machine should have. joinKey is the public key of the join key in force. If the folder
// lacks the matching secret key, the result has no join key, and the machine keeps the one that it has.
func (d *desiredState) filesOf(m clusterspec.Machine, joinKey api.ID) (manageapi.Stage, error) {
	config, err := d.configOf(m)
	if err != nil {
		return manageapi.Stage{}, err
	}
	stage, err := clusterspec.Attachments(d.Streams, d.Dir, m.Name, config)
	if err != nil {
		return stage, err
	}
	stage.Files[manageapi.ConfigFile] = config
	maps.Copy(stage.Files, keyFilesOf(d.access))
	stage.Files[timeservers.File] = timeservers.Marshal(d.spec.TimeServers)
	if key := d.findJoinKey(joinKey); key != nil && publicKeyOfSeedFile(key) == joinKey && !m.Functions {
		stage.Files[manageapi.JoinKeyFile] = key
	}
	if d.hasFile(manageapi.ClusterFile) {
		stage.Files[manageapi.ClusterFile], err = d.clusterFileOf(m)
	}
	return stage, err
}

// keyFilesOf returns the files that make a machine accept exactly these management keys, of which one must be an admin.
func keyFilesOf(access manageapi.Access) map[string][]byte {
	admin := access[slices.IndexFunc(access, func(g manageapi.Grant) bool { return g.Role == manageapi.Admin })]
	return map[string][]byte{manageapi.AccessFile: access.Marshal(), manageapi.SetupKeyFile: fmt.Appendln(nil, admin.Key)}
}

// changesOf returns the files that differ on a machine. They are split into those that can be sent now, and those that
// take effect only with a restart, and so are sent just before one.
func (d *desiredState) changesOf(m *machine, joinKey api.ID) (immediate manageapi.Stage, atRestart map[string][]byte, err error) {
	if err := d.checkGuessedAccess(m); err != nil {
		return immediate, nil, err
	}
	immediate, err = d.filesOf(m.Machine, joinKey)
	if err != nil {
		return immediate, nil, err
	}
	atRestart = map[string][]byte{}
	for name, content := range immediate.Files {
		if m.isServing() && d.needsRestart(m, name, content) {
			atRestart[name] = content
		}
	}
	allFiles := maps.Clone(immediate.Files)
	maps.DeleteFunc(immediate.Files, func(name string, content []byte) bool {
		return atRestart[name] != nil || isUpToDate(m.Status, name, content)
	})
	// A node checks the certificate and its key as a pair, so both are sent if either has changed.
	if immediate.Files[manageapi.PublicCertFile] != nil || immediate.Files[manageapi.PublicKeyFile] != nil {
		immediate.Files[manageapi.PublicCertFile] = allFiles[manageapi.PublicCertFile]
		immediate.Files[manageapi.PublicKeyFile] = allFiles[manageapi.PublicKeyFile]
	}
	return immediate, atRestart, nil
}

// isUpToDate reports whether a machine has this content of a file. An empty list of time servers means the same as no file.
func isUpToDate(status manageapi.Status, name string, content []byte) bool {
	hash, exists := status.Files[name]
	if !exists && name == timeservers.File {
		return slices.Equal(content, timeservers.Marshal(nil))
	}
	return hash == sha256.Sum256(content)
}

// needsRestart reports whether a serving machine must restart to use this content of a file.
func (d *desiredState) needsRestart(m *machine, name string, content []byte) bool {
	switch name {
	case manageapi.ConfigFile:
		return !clusterspec.RunsWith(m.Machine, m.Status.Started, content)
	case manageapi.PCCSCAFile, manageapi.StoreCAFile:
		return m.Status.Started[name] != sha256.Sum256(content)
	}
	return false
}

// writeFolder updates the generated files in the operators' folder. Before the bootstrap, view is nil.
func (d *desiredState) writeFolder(view *clusterstatus.View) error {
	if view == nil {
		view = &clusterstatus.View{}
	} else if err := errors.Join(clusterfolder.SavePolicy(d.Dir, &view.Cluster), d.writeEndpoints(view)); err != nil {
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
	if err := clusterspec.WriteGitAttributes(d.Dir); err != nil {
		return err
	}
	for _, name := range slices.Sorted(maps.Keys(d.prometheusFiles)) { // this order writes the key before its certificate
		if err := writeUnlessNil(d.path(prometheusDir), name, d.prometheusFiles[name]); err != nil {
			return err
		}
	}
	if err := d.writeNodeFolders(view); err != nil {
		return err
	}
	return d.removeObsolete(view)
}

// writeNodeFolders writes the configuration and the join key of each node into its subfolder. It deletes those files for
// a node that has left, and keeps the data that was collected from it.
func (d *desiredState) writeNodeFolders(view *clusterstatus.View) error {
	nodes, _, err := clusterspec.ReadNodes(d.Dir, d.spec)
	if err != nil {
		return err
	}
	if err := d.spec.WriteNodes(d.Dir, nodes); err != nil {
		return err
	}
	joinKey := d.findJoinKey(view.Moves.Key)
	for _, n := range nodes {
		if n.Listed {
			err = writeUnlessNil(string(n.Folder), manageapi.JoinKeyFile, joinKey)
		} else if memberOf(view, n.Slot).Slot == "" { // neither listed nor a member: the node has left
			err = errors.Join(n.Folder.Remove(clusterspec.NodeFile), n.Folder.Remove(clusterspec.SumFile), n.Folder.Remove(manageapi.JoinKeyFile))
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func writeUnlessNil(dir, name string, content []byte) error {
	if content == nil {
		return nil
	}
	return clusterfolder.Write(dir, name, content)
}

// removeObsolete deletes pending signatures that the cluster can no longer accept, and join keys that are no longer needed.
func (d *desiredState) removeObsolete(view *clusterstatus.View) error {
	obsolete, _ := fs.Glob(os.DirFS(d.Dir), pendingDir+"/statement-*.json")
	obsolete = slices.DeleteFunc(obsolete, func(name string) bool {
		nextSequence := view.AdminSequence + 1 // a statement with this sequence number is still pending, and is kept
		return strings.HasPrefix(name, pendingPrefix(view.Epoch, nextSequence))
	})
	joinKeyFiles, err := d.obsoleteJoinKeyFiles(view)
	if err != nil {
		return err
	}
	obsolete = append(obsolete, joinKeyFiles...)
	for _, name := range obsolete {
		err = errors.Join(err, manageapi.Folder(d.Dir).Remove(name))
	}
	return err
}
