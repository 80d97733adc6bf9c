package guestimage

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/admin"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/claviger/internal/minimums"
	"github.com/claviger/claviger/cmd/claviger/internal/secretadmin"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/container"
	"github.com/claviger/claviger/internal/lazyregexp"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/internal/remedy"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// Paths in the guest.
const (
	guestConfig  = "etc/claviger/guest.yaml"
	guestCluster = "etc/claviger/cluster.json"
)

// deployment is the cluster and the policy that a production image is built for.
type deployment struct {
	constraint    string            // POLICY:<id>
	name          string            // TEAM/NAME; empty if the cluster was not asked
	storedSecrets []string          // known only with --key
	commandFlags  string            // the end of each printed command
	configuration map[string][]byte // files for the image, by their path in the guest
	current       *clusterfile.File // has the cluster's current minimums; nil if the cluster was not asked
}

func (b *buildFlags) findDeployment(cmd *cobra.Command) (*deployment, error) {
	ownConfig := filepath.Join(b.dir, filesDir, guestConfig)
	switch {
	case b.policy == "" && !exists(ownConfig):
		return nil, cli.Usagef("--policy is missing: the image contains the ID of its policy, so create one first with 'claviger policy new'")
	case b.policy == "":
		if err := cli.Unused(cmd, "with "+ownConfig, "cluster", "sim", "endpoint", "min-epoch", "timeout", "key"); err != nil {
			return nil, err
		}
		return b.readOwnConfig(ownConfig)
	case exists(ownConfig):
		return nil, cli.Usagef("%s already names the cluster and the policy; leave out --cluster and --policy, or remove that file", ownConfig)
	}

	given, err := b.readClusterFile()
	if err != nil {
		return nil, err
	}
	d := &deployment{commandFlags: b.cluster.SameCluster() + " --key " + remedy.Path(cmp.Or(b.key, "KEY"))}
	id, err := api.ParseID(strings.TrimPrefix(b.policy, "POLICY:"))
	if err == nil && b.key == "" {
		d.constraint = "POLICY:" + id.String()
	} else if err := b.askCluster(cmd.Context(), d); err != nil {
		return nil, err
	}
	file, err := minimums.FileForBuild(b.s, b.cluster.ClusterFile(), given, d.current)
	if err != nil {
		return nil, err
	}
	clusterFile, err := json.Marshal(file) // it is measured, so its form must not depend on how it was saved
	if err != nil {
		return nil, err
	}
	d.configuration = map[string][]byte{guestConfig: []byte("policy: " + d.constraint + "\n"), guestCluster: clusterFile}
	return d, nil
}

var policyInConfig = lazyregexp.New(`(?m)^[^#\n]*(POLICY:[0-9a-f]{64})`)

// readOwnConfig finds the policy in the user's guest.yaml. The build checks the rest of that file with 'claviger-guest --check'.
func (b *buildFlags) readOwnConfig(file string) (*deployment, error) {
	text, err := b.s.ReadText(file, maxSettingsSize)
	if err != nil {
		return nil, err
	}
	match := policyInConfig.FindSubmatch(text)
	if match == nil {
		return nil, cli.Usagef("%s has no line 'policy: POLICY:<id>'; add it, or remove the file and use --policy", file)
	}
	own, err := clusterfile.Read(filepath.Join(b.dir, filesDir, guestCluster))
	if err == nil && !own.HasMinimums() { // the build's own check reports an unreadable file
		b.s.Notice(minimums.NoMinimumsWarning)
	}
	return &deployment{constraint: string(match[1]), commandFlags: " --cluster CLUSTER --key KEY"}, nil
}

// readClusterFile returns the selected cluster file, if a production image can use it.
func (b *buildFlags) readClusterFile() (*clusterfile.File, error) {
	file, err := b.cluster.PinnedOffline()
	if err != nil {
		return nil, err
	}
	manifest, err := file.ManifestOf()
	if err != nil {
		return nil, err
	}
	if manifest.Root.Simulated && !slices.Contains(b.settings.words("allow"), "guest.yaml") {
		return nil, cli.Usagef("%s belongs to a simulated cluster, from which a production image takes no keys; name a real one with --cluster, or use 'claviger guest up'",
			b.cluster.ClusterFile())
	}
	return file, nil
}

// saveClusterFile puts the image's cluster file beside the image. With it, others can build the same image after the
// cluster's epoch or node policy has changed.
func (b *buildFlags) saveClusterFile(d *deployment) error {
	content, generated := d.configuration[guestCluster]
	if !generated {
		return nil
	}
	return files.ReplaceBelow(b.out, filepath.Join(b.out, imageClusterFile), content)
}

// askCluster looks up the policy and the minimums, and with --key also the names of its secrets.
func (b *buildFlags) askCluster(ctx context.Context, d *deployment) error {
	err := b.cluster.WithCompliantMember(ctx, func(ctx context.Context, v *connect.View) error {
		p, events, err := admin.Inspect(ctx, v, b.policy)
		if err != nil {
			return connect.Unreached(err)
		}
		d.name = p.Name
		d.constraint = "POLICY:" + p.ID.String()
		needsCertificate := slices.ContainsFunc(b.application().Services, func(s container.Service) bool { return s.TLS != nil })
		if needsCertificate && govern.InForce(events).Certificates == nil {
			b.warn("the policy " + p.Name + " has no 'certificates', so services with x-claviger.tls get a certificate without a DNS name")
		}
		d.current, err = minimums.CurrentFile(ctx, b.s, v)
		return err
	})
	if err != nil || b.key == "" {
		return err
	}
	overview, err := secretadmin.OverviewOf(ctx, &admin.Reader{Streams: b.s, Cluster: b.cluster, Key: b.key}, d.name)
	if err != nil {
		return err
	}
	for _, info := range overview.List {
		if !info.Deleted {
			d.storedSecrets = append(d.storedSecrets, info.Name)
		}
	}
	return nil
}

func (d *deployment) allowCommand(build string) string {
	return fmt.Sprintf("claviger policy allow %s %s%s", cmp.Or(d.name, d.constraint), remedy.Word(build), d.commandFlags)
}

// putCommands returns a command for each secret that the policy may lack. They do not name the files of the Compose project, which
// hold the values for development.
func (d *deployment) putCommands(needed []neededSecret) []string {
	var commands []string
	for _, s := range needed {
		if slices.Contains(d.storedSecrets, s.Name) {
			continue
		}
		source := "--raw --file"
		if s.Name == container.VariablesSecret {
			source = "--env-file"
		}
		commands = append(commands, fmt.Sprintf("claviger secret put %s/%s %s FILE%s", cmp.Or(d.name, "TEAM/POLICY"), s.Name, source, d.commandFlags))
	}
	return commands
}
