package client

import (
	"context"
	"crypto/ecdsa"
	"crypto/ed25519"
	"fmt"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/policy"
)

// Client is a connection pool to one cluster. It is safe for concurrent use. Close it when done.
type Client struct {
	cfg          Config
	verifier     *attest.Verifier
	channelKey   *ecdsa.PrivateKey // TLS key of all channels; each client makes its own
	boot         *ratls.Boot       // the app's evidence; nil without Config.Attest
	transport    *ratls.Transport
	ctx          context.Context // is cancelled by Close
	cancel       context.CancelFunc
	revision     uint64 // the API revision that this client understands
	endpoints    *endpoints
	hedging      hedging
	leader       leaderRoute
	memberPoller memberPoller
	backoff      refusalBackoff
	collateral   ownCollateral
	firstQuote   atomic.Int32 // see attest

	minNodePolicies []api.NodePolicy // of Config and of the cluster file; neither may weaken the other

	mu               sync.Mutex // guards the fields below
	epoch            uint64     // the highest epoch seen; see Epoch
	timeFloor        time.Time  // the latest signed time seen; see flooredNow
	identity         ed25519.PublicKey
	collateralUntil  time.Time      // see CollateralUntil
	collateralIssued time.Time      // see CollateralIssued
	nodeClockAhead   time.Duration  // see NodeClockAhead
	lastServer       api.ID         // see Server
	nodePolicy       api.NodePolicy // the newest seen
	poolRenewedAt    time.Time
	poolLifetime     time.Duration           // Config.Reattest with jitter
	nodeRevisions    map[string]uint64       // API revision that each endpoint has shown
	batchers         map[string]*stepBatcher // by constraint
}

// New returns a client. It opens no connection.
func New(cfg Config) (*Client, error) {
	if err := cfg.check(); err != nil {
		return nil, err
	}
	// A client verifies only a few nodes, and caches of the default size take 200 KiB even while they are empty.
	verifier, err := attest.NewVerifier(attest.Config{Root: cfg.Root, Caches: attest.Caches{Chains: 64, QE: 64, Quotes: 64}})
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrConfig, err)
	}
	key, err := ratls.NewKey()
	if err != nil {
		return nil, err
	}
	c := &Client{
		cfg:           cfg.withDefaults(),
		verifier:      verifier,
		channelKey:    key,
		epoch:         cfg.MinEpoch,
		endpoints:     newEndpoints(cfg.Endpoints),
		revision:      api.KnownRevision(),
		nodeRevisions: map[string]uint64{},
	}
	for _, endpoint := range cfg.Endpoints {
		if cfg.Stragglers.has(endpoint) {
			c.endpoints.putLast(endpoint)
		}
	}
	c.minNodePolicies = []api.NodePolicy{{Epoch: cfg.MinNodePolicyEpoch, Version: cfg.MinNodePolicy}}
	c.ctx, c.cancel = context.WithCancel(context.Background())
	if cfg.Attest != nil {
		c.boot = &ratls.Boot{Attest: c.attest, Complete: c.collateral.addToEvidence, Clock: c.cfg.Clock}
	}
	c.poolRenewedAt = c.cfg.Clock()
	c.poolLifetime = withJitter(c.cfg.Reattest)
	c.loadMembers()
	if cfg.Attest != nil { // nodes accept the cheaper framed protocol only from enclaves
		c.transport = c.dialerFor(ProtocolFrames).FramesTransport(c.dialerFor(Protocol))
	} else {
		c.transport = c.dialerFor(Protocol).HTTP2Transport()
	}
	return c, nil
}

// Close ends calls in progress and closes the pool. Further calls fail with ErrClosed.
func (c *Client) Close() error {
	c.cancel()
	c.memberPoller.stop()
	c.transport.Renew() // retires all connections; busy ones close when their cancelled calls end
	return nil
}

// Key asks for the key that req names, and verifies its receipt, which is the cluster's signed record of this key release.
// The caller must destroy the key.
//
// The reply has everything but the key. Its Constraint is in canonical form, and its Version is the key's actual version. Store
// both with the data that the key protects, and use them to ask again.
func (c *Client) Key(ctx context.Context, req api.KeyRequest) (secret.Key, api.KeyReply, error) {
	if c.cfg.Attest == nil {
		return secret.Key{}, api.KeyReply{}, ErrNoEvidence
	}
	constraint, err := checkKeyRequest(req)
	if err != nil {
		return secret.Key{}, api.KeyReply{}, err
	}
	var reply api.KeyReply
	err = c.runCall(ctx, call{http.MethodPost, pathKeys, req, &reply, func(epoch uint64) error {
		if err := c.checkKey(&reply, constraint, epoch); err != nil {
			return err
		}
		return checkSameKey(askedKey(req), answeredKey{reply.Constraint, reply.Name, reply.Purpose, reply.Version}, constraint)
	}})
	defer func() { clear(reply.Key) }() // also after an error, because a refused reply may hold a key
	if err != nil {
		return secret.Key{}, api.KeyReply{}, err
	}
	key, err := secret.New(reply.Key)
	if err != nil {
		return secret.Key{}, api.KeyReply{}, fmt.Errorf("%w: %w", ErrReply, err)
	}
	withoutKey := reply
	withoutKey.Key = nil
	return key, withoutKey, nil
}

// PublicKey asks for the public half of an asymmetric key. It checks that the reply matches the request, and that the cluster's
// identity key signed it. The reply may be stored and shown to others, who need only the cluster id to verify it.
func (c *Client) PublicKey(ctx context.Context, req api.PublicKeyRequest) (api.PublicKeyReply, error) {
	constraint, err := checkKeyRequest(api.KeyRequest(req))
	if err != nil {
		return api.PublicKeyReply{}, err
	}
	var reply api.PublicKeyReply
	err = c.runCall(ctx, call{http.MethodPost, "/v1/keys/public", req, &reply, func(epoch uint64) error {
		if err := reply.Verify(c.identityKey(), c.cfg.ClusterID); err != nil {
			return err
		}
		if err := c.checkRealmAndEpoch(reply.Realm, reply.Epoch, constraint, epoch); err != nil {
			return err
		}
		return checkSameKey(askedKey(req), answeredKey{reply.Constraint, reply.Name, reply.Purpose, reply.Version}, constraint)
	}})
	if err != nil {
		return api.PublicKeyReply{}, err
	}
	return reply, nil
}

// Attest asks for a verdict on a quote. A negative verdict is not an error; see Verdict.OK. Attest verifies the verdict's token,
// and checks that the token matches the verdict. The token may be shown to others, who check it with a TokenVerifier.
func (c *Client) Attest(ctx context.Context, req api.AttestRequest) (api.Verdict, error) {
	if err := req.Check(); err != nil {
		return api.Verdict{}, err
	}
	if req.Constraint != "" {
		if _, err := policy.ParseConstraint(req.Constraint); err != nil {
			return api.Verdict{}, err
		}
	}
	sent := req
	sent.Quote = attest.Unpadded(req.Quote) // older nodes refuse padding
	if sent.TokenAlg == api.AlgEdDSA {
		sent.TokenAlg = "" // the default, which older nodes understand too
	}
	var reply api.Verdict
	err := c.runCall(ctx, call{http.MethodPost, "/v1/attest", sent, &reply, func(epoch uint64) error {
		return c.checkVerdict(&reply, &req, epoch)
	}})
	if err != nil {
		return api.Verdict{}, err
	}
	return reply, nil
}

// Cluster describes the cluster. Manifest, identity key, log head and node policy are verified. The list of members is only the
// answering node's view.
func (c *Client) Cluster(ctx context.Context) (api.Cluster, error) {
	var reply api.Cluster
	err := c.runCall(ctx, call{http.MethodGet, pathCluster, nil, &reply, func(epoch uint64) error {
		manifest, err := reply.Verify(c.cfg.ClusterID)
		if err != nil {
			return err
		}
		if _, err := reply.Policy(manifest); err != nil {
			return err
		}
		if reply.Epoch < epoch {
			return fmt.Errorf("it belongs to epoch %d, but epoch %d was already seen", reply.Epoch, epoch)
		}
		return reply.CheckForm()
	}})
	if err != nil {
		return api.Cluster{}, err
	}
	return reply, nil
}

// Operate submits a statement that the operators have signed. It can be sent to any node. The cluster accepts an exact
// repetition of its last statement, and changes nothing. So a call may be repeated if its answer was lost.
func (c *Client) Operate(ctx context.Context, req api.AdminRequest) (api.AdminReply, error) {
	if err := req.Check(); err != nil {
		return api.AdminReply{}, err
	}
	st, err := api.ParseAdmin(req.Statement)
	if err != nil {
		return api.AdminReply{}, err
	}
	var reply api.AdminReply
	err = c.runCall(ctx, call{http.MethodPost, pathAdmin, req, &reply, func(epoch uint64) error {
		if reply.ClusterID != c.cfg.ClusterID || reply.Epoch != st.Epoch || reply.Sequence != st.Sequence || reply.Kind != st.Kind {
			return fmt.Errorf("the response is for statement %d of epoch %d, %.40q", reply.Sequence, reply.Epoch, reply.Kind)
		}
		return nil
	}})
	if err != nil {
		return api.AdminReply{}, err
	}
	return reply, nil
}

// checkRequest refuses an invalid request before anything is sent.
func checkRequest(req interface{ Check() error }, constraint string) (policy.Constraint, error) {
	if err := req.Check(); err != nil {
		return policy.Constraint{}, err
	}
	return policy.ParseConstraint(constraint)
}

// checkKey verifies the reply's receipt, cluster, realm and epoch.
func (c *Client) checkKey(reply *api.KeyReply, constraint policy.Constraint, epoch uint64) error {
	if _, err := reply.CheckReceipt(c.identityKey(), c.cfg.ClusterID); err != nil {
		return err
	}
	return c.checkRealmAndEpoch(reply.Realm, reply.Epoch, constraint, epoch)
}

// checkRealmAndEpoch refuses a key of the wrong realm: a debug key for a production constraint, or a simulated key for
// hardware. It also refuses a key of an epoch below minEpoch.
func (c *Client) checkRealmAndEpoch(realm string, keyEpoch uint64, constraint policy.Constraint, minEpoch uint64) error {
	want := "hw"
	if c.cfg.Root.Simulated {
		want = "sim"
	}
	if constraint.Insecure() {
		want += "-debug"
	}
	if realm != want {
		return fmt.Errorf("key of realm %q, want %q", realm, want)
	}
	if keyEpoch < minEpoch {
		return fmt.Errorf("key of epoch %d, but epoch %d was already seen", keyEpoch, minEpoch)
	}
	return nil
}

// askedKey and answeredKey are the fields that a request and its reply have in common.
type (
	askedKey    api.KeyRequest
	answeredKey struct {
		constraint, name, purpose string
		version                   api.Version
	}
)

// checkSameKey fails if the reply is not for the requested key.
func checkSameKey(asked askedKey, answered answeredKey, constraint policy.Constraint) error {
	// If the reply has the root that the request names, the requested generation and its id no longer matter.
	if !asked.Root.IsZero() && asked.Root == answered.version.GenerationID {
		asked.Version = api.Version{Counter: asked.Version.Counter}
	}

	// A zero field in the requested version matches any value.
	sameGeneration := asked.Version.Generation == 0 || asked.Version.Generation == answered.version.Generation
	sameCounter := asked.Version.Counter == 0 || asked.Version.Counter == answered.version.Counter
	sameGenerationID := asked.Version.GenerationID.IsZero() || asked.Version.GenerationID == answered.version.GenerationID
	sameVersion := sameGeneration && sameCounter && sameGenerationID
	if answered.constraint != constraint.String() || answered.name != asked.Name || answered.purpose != asked.Purpose || !sameVersion {
		return fmt.Errorf("the response is for %q %q %q version %d.%d, id %.16s",
			answered.constraint, answered.name, answered.purpose,
			answered.version.Generation, answered.version.Counter, answered.version.GenerationID)
	}
	return nil
}
