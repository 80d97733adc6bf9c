package kds

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/derive"
	"github.com/claviger/claviger/kds/evidence"
	"github.com/claviger/claviger/kds/state"
	"github.com/claviger/claviger/policy"
)

// ErrVersion says that a request names a version which does not exist.
var ErrVersion = errors.New("kds: no such key version")

// attempts bounds how often a decision is made, if the state moves underneath
// it. Each round uses the state that won, so one more is the rule.
const attempts = 3

// Release releases one key to the enclave whose evidence is bound to the
// channel the request came over. Refusals are *api.Problem; with any error
// the reply is zero.
func (s *Service) Release(ctx context.Context, ev api.Evidence, req api.KeyRequest) (api.KeyReply, error) {
	placed := false // in the pace of the policy and the quotas; a decision that is made again keeps its place
	reply, err := settleRelease(ctx, s, func() (api.KeyReply, error) { return s.releaseKey(ctx, ev, &req, &placed) })
	return reply, s.finish("release", err)
}

// settle makes a decision until it counts, or attempts times.
func settle[T any](ctx context.Context, s *Service, decide func() (T, error)) (T, error) {
	for round := 1; ; round++ {
		applied := s.machine.Applied()
		decision, err := decide()
		again, err := s.reconsider(ctx, applied, err)
		if !again || round == attempts {
			return decision, err
		}
	}
}

// reconsider says whether a decision is worth making again: its record was
// rejected, because something moved underneath it; or it is a refusal, and
// this node turns out to have been behind when it decided. A refusal counts
// only by state that is not old.
func (s *Service) reconsider(ctx context.Context, applied uint64, err error) (bool, error) {
	if _, moved := errors.AsType[*state.Rejected](err); moved || err == nil {
		return moved, err
	}
	switch problemOf(err).Code {
	case api.CodeEvidenceRefused, api.CodePolicyDenied, api.CodeNotFound, api.CodeNoSecret, api.CodeUnconfirmed, api.CodeDisabled:
	default:
		return false, err
	}
	if readErr := s.store.Read(ctx); readErr != nil {
		return false, readErr
	}
	return s.machine.Applied() != applied, err
}

func (s *Service) releaseKey(ctx context.Context, ev api.Evidence, req *api.KeyRequest, placed *bool) (api.KeyReply, error) {
	ask, err := parseAsk(req.Check(), req.Constraint, req.Name, req.Purpose)
	if err != nil {
		return api.KeyReply{}, err
	}
	var key secret.Key
	defer func() { key.Destroy() }()
	g, err := s.release(ctx, ev, ask, placed, func(g *grant) (err error) {
		if g.version, err = resolve(g.view, g.condition, req.Version); err != nil {
			return err
		}
		// The holds learn of the request first, also if its version is disabled: a retirement must not pass over this user.
		if err := s.noteRequest(ctx, g, req); err != nil {
			return err
		}
		root, params, err := s.params(g.view, ask, g.condition, g.realm, g.version)
		if err == nil {
			key, err = root.Key(params)
		}
		return err
	})
	if err != nil {
		return api.KeyReply{}, err
	}
	return api.KeyReply{
		Key: key.Reveal(), Purpose: ask.purpose.String(), Constraint: ask.constraint.String(), Name: ask.name,
		Realm: string(g.realm), Version: g.version, ClusterID: g.view.ClusterID, Epoch: g.view.Epoch, Receipt: *g.receipt,
	}, nil
}

// grant is a decision to release a key, a secret or a certificate.
type grant struct {
	view      state.View
	manifest  *api.Manifest
	judged    *evidence.Assessment
	condition condition
	realm     derive.Realm
	version   api.Version // for the record; the caller of release sets it
	requestID [16]byte    // of the record
	receipt   *api.Receipt
}

// release is the whole of a release: everything that stands between evidence
// and a key, a secret or a certificate is in these lines, in this order. The
// caller replies with what find has found, and only if release returns no error.
func (s *Service) release(ctx context.Context, ev api.Evidence, ask ask, placed *bool, find func(*grant) error) (*grant, error) {
	view, manifest, err := s.live()
	if err != nil {
		return nil, err
	}
	// 1. Authenticate: the evidence is genuine, by collateral that cannot go
	// back, and made for this very channel, so nobody relays another's.
	a, err := s.judge.Assess(ctx, ev.Quote, ev.Collateral, evidence.ForChannel)
	if err != nil {
		return nil, err
	}
	claims := a.Verified().Claims()
	if err := checkBound(claims, &ev); err != nil {
		return nil, err
	}
	// 2. Check: what is genuine is also what the constraint asks for, or the
	// policy as it is now. Only evidence that passes may write to the log.
	condition, err := s.condition(ask.constraint)
	if err != nil {
		return nil, err
	}
	if err := condition.covers(ask); err != nil {
		return nil, err
	}
	if err := condition.fresh(ev.KeyBound()); err != nil {
		return nil, err
	}
	if err := condition.letIn(ctx, a); err != nil {
		return nil, err
	}
	if err := a.Replicate(ctx, s.store.Submit, view.Epoch); err != nil {
		return nil, err
	}
	// 3. Find what was asked for, in the realm that follows from the evidence.
	g := &grant{view: view, manifest: manifest, judged: a, condition: condition, realm: derive.RealmOf(claims.Root.Simulated, claims.Debug)}
	if err := find(g); err != nil {
		return nil, err
	}
	// 4. Record: committed by a majority under unchanged policy, collateral
	// and epoch, or nothing is released.
	if err := s.ration(condition, a, claims.Platform, *placed); err != nil {
		return nil, err
	}
	*placed = true
	if err := s.record(ctx, g, ask, &claims); err != nil {
		return nil, err
	}
	s.seen.remember(condition, a, ev.KeyBound())
	s.firmware.see(&condition, ask, &claims, a.Now())
	if asks := condition.binding.Text; s.judge.Unseen(a, asks) {
		s.judge.See(a, asks, condition.rule())
	}
	return g, nil
}

// ask is a parsed request for a key, a secret or a certificate.
type ask struct {
	constraint policy.Constraint
	name       string
	purpose    derive.Purpose // of a key
	noKey      string         // api.RecordSecret or api.RecordCertificate; empty for a key
}

// parseAsk parses the parts of a request whose bounds were checked with the
// result bounds.
func parseAsk(bounds error, constraint, name, purpose string) (ask, error) {
	if bounds != nil {
		return ask{}, bounds
	}
	c, err := policy.ParseConstraint(constraint)
	if err != nil {
		return ask{}, err
	}
	p, err := derive.ParsePurpose(purpose)
	if err != nil {
		return ask{}, err
	}
	return ask{constraint: c, name: name, purpose: p}, nil
}

// resolve turns a requested version, in which 0 means current, into one that
// exists.
func resolve(view state.View, b condition, v api.Version) (api.Version, error) {
	if v.Generation == 0 && !v.GenerationID.IsZero() {
		v.Generation = uint64(slices.Index(view.GenerationIDs, [32]byte(v.GenerationID)) + 1)
	} else if v.Generation == 0 {
		v.Generation = view.Generation
	}
	if v.Counter == 0 {
		v.Counter = b.counter
	}
	if v.Generation > view.Generation || v.Counter > b.counter {
		return api.Version{}, fmt.Errorf("%w: %d.%d; the newest is %d.%d", ErrVersion, v.Generation, v.Counter, view.Generation, b.counter)
	}
	if v.Counter <= b.retired {
		return api.Version{}, fmt.Errorf("%w: the approvers of the policy have retired counter %d and all before it", ErrVersion, b.retired)
	}
	var id api.ID // zero below the level that has them
	if at := v.Generation - 1; at < uint64(len(view.GenerationIDs)) {
		id = view.GenerationIDs[at]
	}
	if !v.GenerationID.IsZero() && v.GenerationID != id {
		return api.Version{}, fmt.Errorf("%w: the cluster holds no root of that number with id %s; if an epoch made it that a recovery has left behind, it is lost with that epoch",
			ErrVersion, v.GenerationID)
	}
	v.GenerationID = id
	return v, nil
}

// params names the key of a version that exists, unless that version is disabled.
func (s *Service) params(view state.View, a ask, b condition, realm derive.Realm, v api.Version) (derive.Root, derive.Params, error) {
	if p := b.policy; p != nil {
		if v.Counter <= p.Disabled() {
			return derive.Root{}, derive.Params{}, api.NewProblem(api.CodeDisabled,
				fmt.Sprintf("version %d of the keys is disabled, until the approvers run 'claviger key enable %s'", v.Counter, p.Name))
		}
		v.Generation = max(v.Generation, p.RootOf(v.Counter)) // former operators may know an older root
	}
	root, err := s.secrets.rootOf(view.ClusterID, v.Generation)
	return root, derive.Params{Realm: realm, Binding: b.binding, Name: a.name, Purpose: a.purpose, Counter: v.Counter}, err
}

// recordOf says what is released, to whom, and by which decision.
func recordOf(g *grant, claims *attest.Claims, ask ask) api.Record {
	_, collateral := g.judged.Collateral()
	return api.Record{
		Label: api.RecordLabel, ClusterID: g.view.ClusterID, Epoch: g.view.Epoch, RequestID: g.requestID, Realm: string(g.realm),
		Constraint: ask.constraint.String(), Name: ask.name, Purpose: cmp.Or(ask.noKey, ask.purpose.String()),
		Generation: g.version.Generation, Counter: g.version.Counter, Collateral: collateral, NodePolicy: g.view.NodePolicy,
		TEE: string(claims.TEE), Measurement: measurement(claims), Platform: claims.Platform.ID(),
		Status: string(claims.TCB.Status), Time: g.judged.Now().Unix(),
	}
}

// record commits a release, and gives the grant its request id and its receipt.
func (s *Service) record(ctx context.Context, g *grant, ask ask, claims *attest.Claims) error {
	id, err := secret.Random(len(g.requestID))
	if err != nil {
		return err
	}
	copy(g.requestID[:], id.Reveal())
	rec, view := recordOf(g, claims, ask), &g.view
	raw, err := rec.Marshal()
	if err != nil {
		return err
	}
	opening, err := s.secrets.opening(rec.Generation, rec.RequestID)
	if err != nil {
		return err
	}
	used := rec.Counter
	if ask.noKey != "" {
		used = 0 // the build holds no key of any counter
	}
	key, version := g.judged.Collateral()
	at, err := s.commit(ctx, g.view, g.condition.entry(&state.Release{
		Epoch: view.Epoch, Generation: rec.Generation, NodePolicy: view.NodePolicy,
		CollateralKey: key, CollateralVersion: version, Leaf: api.Commitment(opening, raw),
	}, g.judged, used))
	if err != nil {
		return err
	}
	proof := at.proof(at.index)
	g.receipt = &api.Receipt{
		Record: raw, Opening: opening, Index: at.index, TreeSize: at.Size, RootHash: at.Root,
		Signature: at.signature, Epoch: view.Epoch, ClusterID: view.ClusterID, Proof: make([]api.ID, len(proof)),
	}
	for i, h := range proof {
		g.receipt.Proof[i] = h
	}
	return nil
}

// measurement returns what identifies the code in a record: MRENCLAVE or MRTD, and of other machines all that does.
func measurement(c *attest.Claims) []byte {
	if c.TEE == attest.TDX {
		return c.TDX.MRTD[:]
	}
	return c.Code()
}

// PublicKey returns the public half of an asymmetric key, signed by the
// identity key, for any constraint: no enclave that satisfies it need exist.
// The realm follows from the cluster's root of trust and SEC:INSECURE.
func (s *Service) PublicKey(ctx context.Context, req api.PublicKeyRequest) (api.PublicKeyReply, error) {
	reply, err := s.publicKey(ctx, req)
	return reply, s.finish("public", err)
}

func (s *Service) publicKey(ctx context.Context, req api.PublicKeyRequest) (api.PublicKeyReply, error) {
	ask, err := parseAsk(req.Check(), req.Constraint, req.Name, req.Purpose)
	if err != nil {
		return api.PublicKeyReply{}, err
	}
	if err := s.store.Read(ctx); err != nil { // a removed node must not answer
		return api.PublicKeyReply{}, err
	}
	view, manifest, err := s.live()
	if err != nil {
		return api.PublicKeyReply{}, err
	}
	condition, err := s.condition(ask.constraint)
	if err != nil {
		return api.PublicKeyReply{}, err
	}
	if err := condition.covers(ask); err != nil {
		return api.PublicKeyReply{}, err
	}
	realm := derive.RealmOf(manifest.Root.Simulated, ask.constraint.Insecure())
	version, err := resolve(view, condition, req.Version)
	if err != nil {
		return api.PublicKeyReply{}, err
	}
	root, params, err := s.params(view, ask, condition, realm, version)
	if err != nil {
		return api.PublicKeyReply{}, err
	}
	public, err := root.Public(params)
	if err != nil {
		return api.PublicKeyReply{}, err
	}
	reply := api.PublicKeyReply{
		PublicKey: public, Purpose: ask.purpose.String(), Constraint: ask.constraint.String(), Name: ask.name,
		Realm: string(realm), Version: version, ClusterID: view.ClusterID, Epoch: view.Epoch, Mutable: condition.mutable(),
	}
	if ask.purpose == derive.Age {
		recipient, err := derive.AgeRecipient(public)
		if err != nil {
			return api.PublicKeyReply{}, err
		}
		reply.Recipient = recipient.String()
	}
	if reply.PolicyHash, err = api.PolicyHash(reply.Constraint); err != nil {
		return api.PublicKeyReply{}, err
	}
	if err := reply.Sign(s.secrets.Identity()); err != nil {
		return api.PublicKeyReply{}, err
	}
	return reply, nil
}
