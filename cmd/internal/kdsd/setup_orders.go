package kdsd

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/config"
	"github.com/claviger/claviger/cmd/internal/manage"
	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/internal/lazyregexp"
	"github.com/claviger/claviger/internal/platform/clusterfile"
)

// order is a request to write files and restart the node (see manageapi.Order). An HTTP handler passes it to the supervisor,
// which starts and stops the node.
type order struct {
	manageapi.Order
	key  string     // the caller's public key, in hex
	done chan error // receives the result
}

var (
	errNotClaimable   = errors.New("this node already has data or a configuration, and does not accept your setup key. " + manage.ReplaceKeyAdvice)
	errClaimedByOther = errors.New("another setup key has begun to set up this node. Ask the other operators. If it was none of them, reclaim the node with --take-over")
)

// checkOrder validates the content of an order, which may come from a client that the node does not know.
func (d *setupEndpoint) checkOrder(o *manageapi.Order) error {
	if _, starts := modeByState[o.Start]; !starts && o.Start != manageapi.Waiting {
		return fmt.Errorf("unknown start mode %.40q", o.Start)
	}
	if o.Restore != nil && o.Start != manageapi.Recovering {
		return errors.New("only an order to recover begins a restore")
	}
	if len(o.JoinKey) > maxJoinKeyFile {
		return errors.New("the join key is too long")
	}
	if len(o.Cluster) > 0 {
		if _, err := clusterfile.Parse(o.Cluster); err != nil {
			return err
		}
	}
	if len(o.Config) == 0 {
		return nil
	}
	_, err := d.checkConfig(o.Config)
	return err
}

// recoveryPath matches the paths that a recovery section from the network may name.
var recoveryPath = lazyregexp.New(`^(data|old/[a-z0-9-]+)(/[a-z0-9][a-z0-9.-]*){0,2}$`)

// checkConfig validates a configuration that arrives over the network. It may name only the files that the setup
// endpoint manages, and no servers except other nodes and a source of collateral.
func (d *setupEndpoint) checkConfig(raw []byte) (needs manage.Needs, err error) {
	c, err := config.Parse[SetupConfig](raw)
	if err != nil {
		return needs, err
	}
	peers := c.Join
	var paths []string
	if r := c.Recovery; r != nil {
		peers = slices.Concat(peers, r.Survivors)
		paths = slices.Concat(r.Archives, r.Wrapped, r.Receipts, r.Finals)
	}
	_, port, _ := net.SplitHostPort(d.listener.Addr().String())
	noPublicFiles := c.Public.Certificate == "" && c.Public.Key == ""
	standardPublicFiles := c.Public.Certificate == manageapi.PublicCertFile && c.Public.Key == manageapi.PublicKeyFile
	for _, rule := range []struct {
		holds bool
		text  string
	}{
		{c.Data == manageapi.DataDir && c.Cluster == manageapi.ClusterFile, "data: data and cluster: cluster.json"},
		{c.JoinKey == "" || c.JoinKey == manageapi.JoinKeyFile, "join_key: join.key, or none"},
		{manage.AllowsCollateral(c.Collateral), manage.CollateralRule},
		{c.ArchiveServer == "", "no archive_server"},
		{noPublicFiles || standardPublicFiles, "public: {certificate: public.pem, key: public.key}, or no public section"},
		{strings.HasSuffix(c.Listen.API, ":"+port), "listen.api with the port of --door, " + port},
		{!slices.ContainsFunc(peers, isLinkLocal), "no link-local address of a peer"},
		{!slices.ContainsFunc(paths, func(p string) bool { return !recoveryPath.MatchString(p) }), "recovery paths under data or old"},
	} {
		if !rule.holds {
			return needs, fmt.Errorf("a configuration that comes over the network must have %s", rule.text)
		}
	}
	needs = manage.Needs{Files: []string{c.Collateral.CAFile, c.Public.Certificate, c.Public.Key}, Update: c.Collateral.Update}
	_, err = c.Log.Logger(&cli.Streams{}) // only to validate the log section
	return needs, errors.Join(err, c.Resolve(string(d.folder)))
}

// isLinkLocal reports whether a host:port is link-local, as the metadata services of clouds are. It looks only at
// literal IP addresses. The node checks host names when it dials them.
func isLinkLocal(address string) bool {
	host, _, _ := net.SplitHostPort(address)
	return manage.IsLinkLocal(host)
}

// hasData reports whether the disk contains archives, wrapped roots, shares, or copies of them. The documents of a
// bootstrap or recovery ceremony do not count. If the disk cannot be read, hasData assumes that there is data.
func (d *setupEndpoint) hasData() bool {
	data, err := d.folder.Path(manageapi.DataDir)
	if err != nil || d.folder.Has(manageapi.CopiesDir) {
		return true
	}
	entries, err := os.ReadDir(data)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return true
	}
	return slices.ContainsFunc(entries, func(e fs.DirEntry) bool { return e.Name() != "genesis" && e.Name() != "recovery" })
}

// isAdminKey reports whether a key, in hex, is the setup key or another admin key.
func (d *setupEndpoint) isAdminKey(key string) bool { return d.settings.RoleOf(key) == manageapi.Admin }

// isClaimable reports whether an unknown key may configure this node, which requires that the node has no data. If a
// configuration exists, it must also look like one from the network: it passes checkConfig, and the node has an admin
// key. Any other configuration was put on the disk by the operators, and may keep its data in another directory.
func (d *setupEndpoint) isClaimable() bool {
	if !d.folder.Has(d.configName) {
		return !d.hasData()
	}
	raw, err := d.folder.Read(d.configName)
	if err != nil {
		return false
	}
	if _, err := d.checkConfig(raw); err != nil {
		return false
	}
	return d.settings.Claimed() && !d.hasData()
}

// authorizeOrder decides whether the order is allowed, given the caller's key and the contents of the disk.
func (d *setupEndpoint) authorizeOrder(o order) error {
	// 1. Only a node that has nothing to lose gets another setup key.
	if !d.isAdminKey(o.key) {
		if !d.isClaimable() {
			return errNotClaimable
		}
		if d.settings.Claimed() && !o.TakeOver {
			return errClaimedByOther
		}
	}
	// 2. A node with data stays with its cluster, unless that cluster has never served.
	if !d.hasData() || d.folder.Has(unfinishedFile) {
		return nil
	}
	if o.Start == manageapi.Founding {
		return errors.New("this node has the data of a cluster, so it cannot bootstrap another. Keep its disk, and join or recover that cluster. Bootstrap a new cluster on other machines")
	}
	if len(o.Cluster) > 0 {
		return d.settings.CheckCluster(o.Cluster)
	}
	return nil
}

// applyOrder writes the files of an order, after the node has stopped. It authorizes the order again, because the node
// may have written data before it stopped. The order can be repeated after an interruption at any step.
func (d *setupEndpoint) applyOrder(o order) error {
	d.settings.Lock()
	defer d.settings.Unlock()
	if err := d.authorizeOrder(o); err != nil {
		return err
	}
	if !d.isAdminKey(o.key) {
		d.tail.clear()
		if err := d.settings.Claim(o.key); err != nil {
			return err
		}
	}
	bootstraps := o.Start == manageapi.Founding
	if bootstraps || (o.Start != manageapi.Waiting && d.folder.Has(unfinishedFile)) {
		if err := d.resetBootstrap(bootstraps); err != nil {
			return err
		}
	}
	for name, content := range map[string][]byte{manageapi.JoinKeyFile: o.JoinKey, manageapi.ClusterFile: o.Cluster, d.configName: o.Config} {
		if len(content) == 0 {
			continue
		}
		if err := d.folder.Write(name, bytes.NewReader(content)); err != nil {
			return err
		}
	}
	return nil
}

// resetBootstrap sets aside the data of an interrupted bootstrap, and removes its cluster file. It then writes the marker
// unfinishedFile if beginsAnother is set, and removes the marker if not.
func (d *setupEndpoint) resetBootstrap(beginsAnother bool) error {
	if d.hasData() {
		if err := SetAside(filepath.Join(string(d.folder), manageapi.DataDir), d.log); err != nil {
			return err
		}
	}
	if err := d.folder.Remove(manageapi.ClusterFile); err != nil {
		return err
	}
	if beginsAnother {
		return d.folder.Write(unfinishedFile, strings.NewReader(""))
	}
	return d.folder.Remove(unfinishedFile)
}
