// Package sealing implements the calls of the module's root package, which documents them. The agent serves the same calls over HTTP.
package sealing

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/claviger/claviger/internal/keyedlock"
	"github.com/claviger/claviger/internal/platform"
	"github.com/claviger/claviger/internal/workload"
	"github.com/claviger/claviger/internal/workload/blobs"
	"github.com/claviger/claviger/internal/workload/holder"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
	"github.com/claviger/claviger/kds/client"
)

// ConnectionConfig describes a process's connection to its cluster. The last two fields are optional.
type ConnectionConfig struct {
	Place   *platform.Place
	Cluster *client.Client
	// Policy is the constraint that all keys and tokens belong to, in the form POLICY:<id>.
	Policy string
	Log    *slog.Logger
	// AddHint adds a remedy to the cluster's refusal of this build.
	AddHint func(context.Context, error) error
	// NewAddresses tells the user what to do if the nodes have moved.
	NewAddresses string
	// Offline is how long keys stay in memory after the cluster's last answer. Zero means blobs.OfflineLimit.
	Offline time.Duration
	// SealOffline is how long after that answer new blobs are still sealed. Zero means that sealing needs the cluster.
	SealOffline time.Duration
}

// Connection is what all names of one process share. A Go program has one name, and the agent has one for each that its programs use.
type Connection struct {
	ConnectionConfig
	// PolicyKeys are the keys of Policy, and Session asks about them for all names.
	PolicyKeys *workloadkeys.Keys
	Session    *workload.Session

	tokenTurn chan struct{} // holds a value while a token is being made
}

// NewConnection sends no request. The caller still owns the place and the client, and closes the Session.
func NewConnection(cfg ConnectionConfig) *Connection {
	keys := workloadkeys.New(cfg.Cluster, cfg.Policy)
	session := workload.NewSession(workload.Config{Cluster: keys, Log: cfg.Log, AddHint: cfg.AddHint, SealOffline: cfg.SealOffline})
	return &Connection{ConnectionConfig: cfg, PolicyKeys: keys, Session: session, tokenTurn: make(chan struct{}, 1)}
}

// CheckName returns an error that matches ErrConfig, unless name is valid for Connection.Keys.
func CheckName(name string) error {
	if !holder.ValidName(name) {
		return fmt.Errorf("%w: the name %.80q: use 1 to 64 characters from a-z, 0-9, - and _", ErrConfig, name)
	}
	return nil
}

// Keys returns the keys of a name. They send no request until they are used. Closing them leaves the connection open.
func (c *Connection) Keys(name string) (_ *Keys, err error) {
	if err := CheckName(name); err != nil {
		return nil, err
	}
	k := &Keys{
		name: name, conn: c, policyKeys: c.PolicyKeys,
		positions: &positions{}, updates: &keyedlock.Set[string]{}, public: &publicKeys{},
	}
	k.ring, err = blobs.New(blobs.Config{
		Cluster:    c.Cluster,
		Keys:       k.policyKeys,
		Name:       k.blobKeyName(),
		Log:        c.Log,
		Offline:    c.Offline,
		Session:    c.Session,
		RecordHold: recordHold,
	})
	if err != nil {
		return nil, err
	}
	return k, nil
}

// OwningKeys is like Keys for the only name of a process. The place and the client are closed with the keys, or at once after an error.
func (c *Connection) OwningKeys(name string) (*Keys, error) {
	k, err := c.Keys(name)
	if err != nil {
		return nil, errors.Join(err, c.close())
	}
	k.ownsConn = true
	return k, nil
}

func (c *Connection) close() error {
	c.Session.Close()
	return errors.Join(c.Cluster.Close(), c.Place.Close())
}

// CheckSealOffline returns an error unless sealing may continue for that long, while keys stay in memory for offline or by default.
func CheckSealOffline(d, offline time.Duration) error {
	if limit := cmp.Or(offline, blobs.OfflineLimit); d < 0 || d > limit {
		return fmt.Errorf("%s is not between 0s and %s, after which the keys are dropped", d, limit)
	}
	return nil
}
