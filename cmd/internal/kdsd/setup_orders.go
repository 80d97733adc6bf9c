package kdsd

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/config"
	"github.com/claviger/claviger/cmd/internal/manage"
	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/internal/platform/clusterfile"
)

// order is a manageapi.Order on its way to the goroutine that starts the node.
type order struct {
	manageapi.Order
	key  string // of the caller, hex
	done chan error
}

var (
	errTaken = errors.New("this node already has data or a configuration, and does not accept your setup key. " + manage.ReplaceKeyAdvice)
	errOther = errors.New("another setup key has begun to set up this node. Ask the other operators. If it was none of them, reclaim the node with --take-over")
)

// check refuses an order for its content. A stranger may have sent it.
func (d *doorServer) check(o *manageapi.Order) error {
	if _, starts := modes[o.Start]; !starts && o.Start != manageapi.Waiting {
		return fmt.Errorf("unknown start mode %.40q", o.Start)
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

// recoveryPath matches what a recovery section may name.
var recoveryPath = regexp.MustCompile(`^(data|old/[a-z0-9-]+)(/[a-z0-9][a-z0-9.-]*){0,2}$`)

// checkConfig accepts a configuration that names only the door's own files, and no server but other nodes and a source of collateral.
func (d *doorServer) checkConfig(raw []byte) (needs manage.Needs, err error) {
	c, err := config.Parse[SetupConfig](raw)
	if err != nil {
		return needs, err
	}
	peers, paths := c.Join, []string(nil)
	if r := c.Recovery; r != nil {
		peers, paths = slices.Concat(peers, r.Survivors), slices.Concat(r.Archives, r.Wrapped, r.Receipts, r.Finals)
	}
	_, port, _ := net.SplitHostPort(d.listener.Addr().String())
	for _, rule := range []struct {
		holds bool
		text  string
	}{
		{c.Data == manageapi.DataDir && c.Cluster == manageapi.ClusterFile, "data: data and cluster: cluster.json"},
		{c.JoinKey == "" || c.JoinKey == manageapi.JoinKeyFile, "join_key: join.key, or none"},
		{manage.AllowsCollateral(c.Collateral), manage.CollateralRule},
		{c.ArchiveServer == "", "no archive_server"},
		{(c.Public.Certificate == "" && c.Public.Key == "") || (c.Public.Certificate == manageapi.PublicCertFile && c.Public.Key == manageapi.PublicKeyFile),
			"public: {certificate: public.pem, key: public.key}, or no public section"},
		{strings.HasSuffix(c.Listen.API, ":"+port), "listen.api with the port of --door, " + port},
		{!slices.ContainsFunc(peers, isLinkLocal), "no link-local address of a peer"},
		{!slices.ContainsFunc(paths, func(p string) bool { return !recoveryPath.MatchString(p) }), "recovery paths under data or old"},
	} {
		if !rule.holds {
			return needs, fmt.Errorf("a configuration that comes over the network must have %s", rule.text)
		}
	}
	needs = manage.Needs{Files: []string{c.Collateral.CAFile, c.Public.Certificate, c.Public.Key}, Update: c.Collateral.Update}
	_, err = c.Log.Logger(&cli.Streams{})
	return needs, errors.Join(err, c.Resolve(string(d.folder)))
}

// isLinkLocal reports whether an address is in the range of the clouds' metadata services. The node checks names when it dials.
func isLinkLocal(address string) bool {
	host, _, _ := net.SplitHostPort(address)
	return manage.IsLinkLocal(host)
}

// hasData reports whether the disk has more than the documents of a ceremony: an archive, roots, shares, or copies of them.
func (d *doorServer) hasData() bool {
	data, err := d.folder.Path(manageapi.DataDir)
	if err != nil || d.folder.Has(manageapi.CopiesDir) {
		return true
	}
	entries, err := os.ReadDir(data)
	return (err != nil && !errors.Is(err, fs.ErrNotExist)) ||
		slices.ContainsFunc(entries, func(e fs.DirEntry) bool { return e.Name() != "genesis" && e.Name() != "recovery" })
}

// obeys reports whether a key, in hex, is the setup key or another admin key.
func (d *doorServer) obeys(key string) bool { return d.settings.RoleOf(key) == manageapi.Admin }

// isFree reports whether anybody may configure this node. A configuration that came by files is not for strangers to replace, and may keep its
// data in another place.
func (d *doorServer) isFree() bool {
	if !d.folder.Has(d.config) {
		return !d.hasData()
	}
	raw, err := d.folder.Read(d.config)
	if err == nil {
		_, err = d.checkConfig(raw)
	}
	return err == nil && d.settings.Claimed() && !d.hasData()
}

// permit decides an order by what the disk has.
func (d *doorServer) permit(o order) error {
	// 1. Only a node that has nothing to lose gets another setup key.
	if obeys := d.obeys(o.key); !obeys && !d.isFree() {
		return errTaken
	} else if !obeys && d.settings.Claimed() && !o.TakeOver {
		return errOther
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

// apply writes the files of an order. The node has stopped, and may have got data until then. The order can be repeated after a cut at any step.
func (d *doorServer) apply(o order) error {
	d.settings.Lock()
	defer d.settings.Unlock()
	if err := d.permit(o); err != nil {
		return err
	}
	if !d.obeys(o.key) {
		d.tail.clear()
		if err := d.settings.Claim(o.key); err != nil {
			return err
		}
	}
	if o.Start == manageapi.Founding || (o.Start != manageapi.Waiting && d.folder.Has(unfinishedFile)) {
		if err := d.clearFounding(o.Start == manageapi.Founding); err != nil {
			return err
		}
	}
	for name, content := range map[string][]byte{manageapi.JoinKeyFile: o.JoinKey, manageapi.ClusterFile: o.Cluster, d.config: o.Config} {
		if len(content) == 0 {
			continue
		}
		if err := d.folder.Write(name, bytes.NewReader(content)); err != nil {
			return err
		}
	}
	return nil
}

// clearFounding sets aside what a cut founding has left, and notes whether another one begins.
func (d *doorServer) clearFounding(begins bool) error {
	if d.hasData() {
		if err := SetAside(filepath.Join(string(d.folder), manageapi.DataDir), d.log); err != nil {
			return err
		}
	}
	if err := d.folder.Remove(manageapi.ClusterFile); err != nil {
		return err
	}
	if begins {
		return d.folder.Write(unfinishedFile, strings.NewReader(""))
	}
	return d.folder.Remove(unfinishedFile)
}
