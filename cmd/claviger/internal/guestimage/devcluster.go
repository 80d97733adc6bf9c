package guestimage

import (
	"context"
	"fmt"
	"path/filepath"
	"time"

	"github.com/claviger/claviger/cmd/claviger/internal/admin"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/devpolicy"
)

const devTimeout = 30 * time.Second

// prepareCluster creates the guest's policy on the cluster of 'claviger dev', checks that it allows the guest, and stores the
// development secrets there.
func (u *upFlags) prepareCluster(ctx context.Context) error {
	cluster, err := u.findDevCluster()
	if err != nil {
		return err
	}
	u.world = cluster.Sim
	approver, err := devpolicy.InitGuest(ctx, cluster, u.name)
	if err != nil {
		return err
	}
	u.approver = approver
	err = cluster.WithCompliantMember(ctx, func(ctx context.Context, v *connect.View) error { return u.checkBuild(ctx, v, approver) })
	if err != nil || u.project == nil {
		return err
	}
	secrets, err := u.project.DevelopmentSecrets()
	if err != nil {
		return err
	}
	reader := &admin.Reader{Streams: u.s, Cluster: *cluster, Key: approver}
	for _, secret := range secrets {
		path := devpolicy.Name(u.name) + "/" + secret.Name
		err := cluster.WithCompliantMember(ctx, func(ctx context.Context, v *connect.View) error {
			return connect.Unreached(u.updateSecret(ctx, v, reader, secret))
		})
		if err != nil {
			return fmt.Errorf("cannot store the secret %s: %w", path, err)
		}
	}
	return nil
}

// findDevCluster selects the cluster beside the simulator's world. It ignores $CLAVIGER_CLUSTER and a cluster.json in the working
// directory, which are there for the production build.
func (u *upFlags) findDevCluster() (*connect.Flags, error) {
	stopped := fmt.Errorf("%w; start it in this folder, and leave it running. A development guest cannot use any other cluster", connect.ErrDevStopped)
	world, err := connect.FindWorld(u.s, u.world)
	if err != nil {
		return nil, stopped
	}
	cluster := &connect.Flags{Streams: u.s, Sim: world, Cluster: filepath.Join(filepath.Dir(world), "cluster.json"), Timeout: devTimeout}
	if exists(world) && !exists(cluster.Cluster) {
		return nil, stopped
	}
	target, err := cluster.Open()
	if err != nil {
		return nil, err
	}
	if !connect.Listens(target.File.Endpoints) {
		return nil, stopped
	}
	return cluster, nil
}
