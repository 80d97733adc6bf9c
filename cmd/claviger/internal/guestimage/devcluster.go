package guestimage

import (
	"context"
	"encoding/json"
	"fmt"
	"path/filepath"
	"time"

	"github.com/claviger/claviger/cmd/claviger/internal/compose"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/dev"
	"github.com/claviger/claviger/cmd/claviger/internal/policy"
	"github.com/claviger/claviger/kds/api"
)

const devTimeout = 30 * time.Second

// prepareCluster creates the guest's policy on the cluster of 'claviger dev', and stores the development secrets there.
func (u *upFlags) prepareCluster(ctx context.Context) error {
	cluster, err := u.findDevCluster()
	if err != nil {
		return err
	}
	u.world = cluster.Sim
	approver, err := dev.InitGuest(ctx, cluster, u.name)
	if err != nil || u.project == nil {
		return err
	}
	secrets, err := u.project.DevelopmentSecrets()
	if err != nil {
		return err
	}
	for _, secret := range secrets {
		path := dev.DevPolicy(u.name) + "/" + secret.Name
		err := cluster.Believe(ctx, func(ctx context.Context, v *connect.View) error {
			return connect.Unreached(u.storeSecret(ctx, v, approver, secret))
		})
		if err != nil {
			return fmt.Errorf("cannot store the secret %s: %w", path, err)
		}
		u.s.Notice("Stored the secret " + path + ".")
	}
	return nil
}

// findDevCluster selects the cluster beside the simulator's world. It ignores $CLAVIGER_CLUSTER and a cluster.json in the working
// directory, which are there for the production build.
func (u *upFlags) findDevCluster() (*connect.Flags, error) {
	stopped := fmt.Errorf("%w; start it in this folder, and leave it running", connect.ErrDevStopped)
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

func (u *upFlags) storeSecret(ctx context.Context, v *connect.View, approver string, secret compose.SecretValue) error {
	p, err := v.Client.Policy(ctx, dev.DevPolicy(u.name))
	if err != nil {
		return err
	}
	format := api.SecretBytes
	value := secret.Value
	if secret.Fields != nil {
		format = api.SecretFields
		value, err = json.Marshal(secret.Fields)
		if err != nil {
			return err
		}
	}
	tomorrow := v.Target.Now().UTC().AddDate(0, 0, 1)
	write, err := v.Client.DraftSecret(ctx, p.ID, secret.Name, format, value, tomorrow)
	if err != nil {
		return err
	}
	signature, err := policy.Sign(ctx, u.s, approver, []byte(write.Statement))
	if err != nil {
		return err
	}
	write.Signatures = [][]byte{signature}
	_, err = v.Client.WriteSecret(ctx, write)
	return err
}
