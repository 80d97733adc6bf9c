package client

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"slices"
	"sync"

	"github.com/claviger/claviger/internal/batch"
	"github.com/claviger/claviger/internal/exchange"
	"github.com/claviger/claviger/internal/register"
	"github.com/claviger/claviger/internal/remedy"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/derive"
	"github.com/claviger/claviger/policy"
)

// Errors of rollback registers (see Register), in addition to persist.ErrConflict and persist.ErrUnconfirmed.
var (
	// ErrRegisterRemoved means that the register was removed permanently. Any remaining data of its store is out of date.
	ErrRegisterRemoved = register.ErrRemoved
	// ErrRegisterRoom means that the cluster has no capacity for another register of the binding (the constraint or policy
	// that owns the register), or that the machine has used its daily quota.
	ErrRegisterRoom = errors.New("kds client: the cluster has no capacity for another register of this binding; " +
		"a state keeps its register forever, so use fewer states, or remove stores that are no longer used. " +
		"Otherwise ask the operators whether this machine has used its daily quota")
	// ErrOutcome means that the answer to a swap (a compare-and-swap of the register) was lost, and that the register has
	// another version. The swap may have succeeded, or a delayed copy of it may still apply.
	ErrOutcome = errors.New("kds client: the answer to a swap was lost, and the register has another version")
)

// This fails to compile if a register receipt can be larger than the space that a store reserves for it.
const _ = uint(register.MaxReceipt - api.MaxRegisterReceipt)

const (
	pathRegisters            = "/v1/registers"
	registerRequestsInFlight = 2 // for each constraint; further steps wait for the next batch
)

// Register is the cluster's rollback register for one store; see persist.Register. A host can neither change it nor roll it back.
// It is safe for concurrent use.
type Register struct {
	client  *Client
	batcher *stepBatcher
	name    string

	whileUnused registerMemory // guarded by batcher.mu; see stepBatcher.memories

	mu             sync.Mutex
	uncertainSwaps []api.RegisterStep // the most recent swaps that may or may not have been applied
}

// maxUncertainSwaps can be small, because a caller that repeats a swap does so at once.
const maxUncertainSwaps = 64

// stepBatcher sends the steps (single operations, such as a read or a swap) of all registers of one constraint. Concurrent steps
// share a request.
type stepBatcher struct {
	client     *Client
	constraint policy.Constraint
	bindingID  [32]byte
	realm      string
	steps      batch.Func[api.RegisterStep, registerAnswer]

	// memories outlasts the Registers, so that a process never forgets what it has acknowledged. It has only the names that
	// are in use, which the cluster limits.
	mu       sync.Mutex
	memories map[string]registerMemory
}

// registerAnswer is the result of one step.
type registerAnswer struct {
	api.RegisterResult
	receipt          *api.RegisterReceipt // nil for a register that was removed
	maybeDoneEarlier bool                 // an earlier attempt may have run the step, but its answer was lost
}

// Register returns a constraint's register with this name, which has 1 to 256 visible ASCII bytes. Every enclave that gets the
// constraint's keys can use it. So bind a store's register to the same constraint as its key. A register does not have to be created.
// An unused register holds version 0.
func (c *Client) Register(constraint, name string) (*Register, error) {
	if c.cfg.Attest == nil {
		return nil, ErrNoEvidence
	}
	// This request is never sent. It only serves to check the name and the constraint.
	req := api.RegisterRequest{Constraint: constraint, Steps: []api.RegisterStep{{Kind: api.RegisterRead, Name: name}}}
	parsed, err := checkRequest(&req, constraint)
	if err != nil {
		return nil, err
	}
	batcher, err := c.batcherOf(parsed)
	if err != nil {
		return nil, err
	}
	return &Register{client: c, batcher: batcher, name: name}, nil
}

// batcherOf returns the batcher that all of this client's registers of a constraint share.
func (c *Client) batcherOf(constraint policy.Constraint) (*stepBatcher, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if batcher := c.batchers[constraint.String()]; batcher != nil {
		return batcher, nil
	}
	realm := derive.RealmOf(c.cfg.Root.Simulated, constraint.Insecure())
	binding := derive.Constraint(constraint.String())
	if id, governed := constraint.Governed(); governed { // the constraint is POLICY:<id>
		binding = derive.Policy(id)
	}
	id, err := derive.Registers(realm, binding)
	if err != nil {
		return nil, err
	}
	batcher := &stepBatcher{client: c, constraint: constraint, bindingID: id, realm: string(realm), memories: map[string]registerMemory{}}
	steps := &batch.Group[api.RegisterStep, registerAnswer]{
		Do:    batcher.sendSteps,
		Most:  api.MaxRegisterSteps,     // steps in one batch
		Width: registerRequestsInFlight, // concurrent batches
	}
	batcher.steps = steps.Call
	if c.batchers == nil {
		c.batchers = map[string]*stepBatcher{}
	}
	c.batchers[constraint.String()] = batcher
	return batcher, nil
}

func (b *stepBatcher) sendSteps(ctx context.Context, steps []api.RegisterStep) ([]registerAnswer, error) {
	req := api.RegisterRequest{Constraint: b.constraint.String(), Steps: steps}
	var reply api.RegisterReply
	var out []registerAnswer
	checkReply := func(epoch uint64) (err error) {
		out, err = b.verifyReply(steps, &reply, epoch)
		return err
	}
	lost := false // whether a failed attempt may have run the steps
	observe := exchange.FailureObserver(ctx)
	noteFailure := func(err error) {
		lost = lost || mayHaveExecuted(err)
		observe(err)
	}
	err := b.client.runCallObserved(ctx, call{http.MethodPost, pathRegisters, req, &reply, checkReply}, noteFailure)
	if err != nil {
		return nil, err
	}
	for i := range out {
		out[i].maybeDoneEarlier = lost
	}
	return out, nil
}

func (b *stepBatcher) sendAlone(ctx context.Context, steps ...api.RegisterStep) ([]registerAnswer, error) {
	return b.sendSteps(ctx, steps)
}

// mayHaveExecuted reports whether a request that failed may have been carried out.
func mayHaveExecuted(err error) bool {
	if _, refusedHandshake := errors.AsType[*refusedError](err); refusedHandshake { // the node has not read the request
		return false
	}
	if p, ok := errors.AsType[*api.Problem](err); ok {
		return p.Code == api.CodeNoQuorum || p.Code == api.CodeInternal || p.Code == api.CodeHalted || p.Code == api.CodeEnded
	}
	if e, ok := errors.AsType[*net.OpError](err); ok && e.Op == "dial" {
		return false
	}
	return classifyError(err) != skipEndpoint
}

// verifyReply checks that the reply matches the request, and verifies the receipts.
func (b *stepBatcher) verifyReply(steps []api.RegisterStep, reply *api.RegisterReply, epoch uint64) ([]registerAnswer, error) {
	fromThisCluster := reply.ClusterID == b.client.cfg.ClusterID && reply.Epoch >= epoch
	matchesRequest := reply.Constraint == b.constraint.String() && reply.Realm == b.realm && len(reply.Results) == len(steps)
	if !fromThisCluster || !matchesRequest {
		return nil, fmt.Errorf("it answers %d steps for %.80q in realm %q, epoch %d of cluster %s",
			len(reply.Results), reply.Constraint, reply.Realm, reply.Epoch, reply.ClusterID)
	}
	receipts, known := b.knownReceipts(steps, reply)
	if !known {
		var err error
		receipts, err = reply.Verify(b.client.identityKey(), b.bindingID, steps)
		if err != nil {
			return nil, err
		}
	}
	out := make([]registerAnswer, len(steps))
	for i := range steps {
		st := &steps[i]
		r := &reply.Results[i]
		swapped := r.Outcome == api.RegisterDone && st.Kind == api.RegisterSwap
		if swapped && (r.Version != st.Version || r.Digest != st.Digest) {
			return nil, fmt.Errorf("it says that %q was swapped, and has version %d in place of %d", st.Name, r.Version, st.Version)
		}
		out[i] = registerAnswer{RegisterResult: *r, receipt: receipts[i]}
	}
	return out, nil
}

// knownReceipts returns the receipts for a reply that only repeats values for which this client has verified a receipt already. Most
// reads are of that kind, and a signature costs more than anything else that the client does for them. The attested channel shows that
// the reply is current, and the signature never did.
func (b *stepBatcher) knownReceipts(steps []api.RegisterStep, reply *api.RegisterReply) (receipts []*api.RegisterReceipt, known bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for i := range steps {
		result := &reply.Results[i]
		receipt := b.memories[steps[i].Name].receipt
		if steps[i].Kind != api.RegisterRead || result.Outcome != api.RegisterDone || receipt == nil {
			return nil, false
		}
		if w := &receipt.Word; w.Epoch != result.Epoch || w.Version != result.Version || w.Digest != result.Digest {
			return nil, false
		}
		receipts = append(receipts, receipt)
	}
	return receipts, true
}

// runStep sends one step, and stores the newest receipt.
func (r *Register) runStep(ctx context.Context, st api.RegisterStep) (registerAnswer, error) {
	st.Name = r.name
	req := api.RegisterRequest{Constraint: r.batcher.constraint.String(), Steps: []api.RegisterStep{st}}
	if err := req.Check(); err != nil { // an invalid step would fail its whole batch
		return registerAnswer{}, err
	}
	send := r.batcher.steps
	if exchange.IsObserved(ctx) { // in a batch, the step could wait behind others without an attempt of its own
		send = r.batcher.sendAlone
	}
	answers, err := send(ctx, st)
	if err != nil {
		return registerAnswer{}, err
	}
	a := answers[0] // one answer for the one step
	if err := r.remember(&a); err != nil {
		return a, err
	}
	return a, r.errorOf(&st, &a)
}

// isNewer reports whether a is a later state of the register than b. A RegisterWord is the cluster's statement of one such
// state.
func isNewer(a, b *api.RegisterWord) bool {
	return a.Epoch > b.Epoch || (a.Epoch == b.Epoch && a.Version > b.Version)
}

// errorOf turns the outcome of a step into the caller's error.
func (r *Register) errorOf(st *api.RegisterStep, a *registerAnswer) error {
	switch a.Outcome {
	case api.RegisterDone:
		return nil
	case api.RegisterUnconfirmed:
		return fmt.Errorf("%w: register %s, version %d. %s", register.ErrUnconfirmed, r.name, a.Version, r.howToConfirm())
	case api.RegisterRemoved:
		return fmt.Errorf("%w: %s", ErrRegisterRemoved, r.name)
	case api.RegisterFull:
		return ErrRegisterRoom
	case api.RegisterConflict:
		// After a lost answer, a conflict is not final. The earlier attempt may have succeeded, or a delayed copy of it may
		// still apply once the register has reached the preceding version.
		if a.maybeDoneEarlier && a.Version != st.Version {
			return outcomeError(r.name, st.Version, a.Version)
		}
		return fmt.Errorf("%w: register %s is at version %d, but the update was to version %d", register.ErrConflict, r.name, a.Version, st.Version)
	}
	return fmt.Errorf("%w: outcome %.20q", ErrReply, a.Outcome)
}

// Read implements persist.Register. It is linearizable, so it sees every swap that ended before the call.
func (r *Register) Read(ctx context.Context) (version uint64, digest [32]byte, err error) {
	if receipts, isReader := register.ReceiptsOf(ctx); isReader {
		a, err := r.catchUp(ctx, receipts)
		return a.Version, a.Digest, err
	}
	a, err := r.runStep(ctx, api.RegisterStep{Kind: api.RegisterRead})
	return a.Version, a.Digest, err
}

// Swap implements persist.Register. If the answer to a swap was lost and the register has another version, it returns ErrOutcome. Each
// repetition of that swap returns ErrOutcome too. While too few nodes answer, Swap tries again until ctx ends, so give ctx a deadline.
func (r *Register) Swap(ctx context.Context, version uint64, digest [32]byte) error {
	st := api.RegisterStep{Kind: api.RegisterSwap, Version: version, Digest: digest}
	answer, err := r.runCurrentStep(ctx, st)
	isThisSwap := func(other api.RegisterStep) bool { return other.Version == version && other.Digest == st.Digest }

	r.mu.Lock()
	defer r.mu.Unlock()
	conflict := errors.Is(err, register.ErrConflict)
	wasUncertain := slices.ContainsFunc(r.uncertainSwaps, isThisSwap)
	if conflict && answer.Version != version && wasUncertain { // this repeats an uncertain swap, whose first copy may have succeeded
		return outcomeError(r.name, version, answer.Version)
	}
	r.uncertainSwaps = slices.DeleteFunc(r.uncertainSwaps, isThisSwap)

	// Remember a failed swap that may still have been applied. An empty Outcome means that no answer came. Even if one node
	// answered that it has no capacity, another attempt may have succeeded.
	mayHaveApplied := answer.Outcome == "" || answer.maybeDoneEarlier || wasUncertain
	if err != nil && !conflict && mayHaveApplied {
		excess := max(0, len(r.uncertainSwaps)+1-maxUncertainSwaps) // how many of the oldest swaps must go to make room for this one
		r.uncertainSwaps = append(r.uncertainSwaps[excess:], st)
	}
	return err
}

func outcomeError(name string, wanted, current uint64) error {
	return fmt.Errorf("%w: to version %d, and %s is at %d", ErrOutcome, wanted, name, current)
}

// Receipt implements persist.Prover. It returns the cluster's signed receipt for the newest state that the client has seen, or nil.
func (r *Register) Receipt() []byte { return r.memory().marshalReceipt() }

func (m registerMemory) marshalReceipt() []byte {
	if m.receipt == nil {
		return nil
	}
	raw, err := m.receipt.Marshal()
	if err != nil { // cannot happen, because the receipt was encoded when it was verified
		return nil
	}
	return raw
}

// Prove implements persist.Prover. It shows a receipt to the cluster, to confirm a register that is in doubt after a recovery.
func (r *Register) Prove(ctx context.Context, receipt []byte) error {
	// A receipt of this size is invalid. Only read the register, which succeeds if the register is already confirmed.
	if len(receipt) == 0 || len(receipt) > api.MaxRegisterReceipt {
		_, _, err := r.Read(ctx)
		return err
	}
	_, err := r.runStep(ctx, api.RegisterStep{Kind: api.RegisterProve, Receipt: receipt})
	return err
}

// howToConfirm says who can confirm the register after a recovery, and with which command.
func (r *Register) howToConfirm() string {
	people, command := r.signers()
	return fmt.Sprintf("If no copy with a receipt confirms it, the %s can: %s --name %s --confirm --key YOUR_KEY", people, command, remedy.Word(r.name))
}

// signers returns the people who can override the register, and the beginning of their command.
func (r *Register) signers() (people, command string) {
	if id, governed := r.batcher.constraint.Governed(); governed {
		return "approvers of the policy", "claviger policy registers " + api.ID(id).String()
	}
	return "operators", "claviger cluster registers --policy " + remedy.Word(r.batcher.constraint.String())
}

// HowToAccept implements persist.Acceptor. It returns advice for people: who can accept the given state of the store, and
// with which command.
func (r *Register) HowToAccept(state [32]byte) string {
	people, command := r.signers()
	return fmt.Sprintf("%s can accept it: %s --name %s --accept %x", people, command, remedy.Word(r.name), state)
}

// Remove removes the register permanently, if it holds exactly this version and digest. Its name cannot be used again, because
// a reused name would let the host replay the store's first data, and then one version after another.
func (r *Register) Remove(ctx context.Context, version uint64, digest [32]byte) error {
	_, err := r.runCurrentStep(ctx, api.RegisterStep{Kind: api.RegisterRemove, Version: version, Digest: digest})
	return err
}

// CountRegisters returns how many registers a constraint has, and how many need confirming after a recovery that lost entries. It needs
// no evidence.
func (c *Client) CountRegisters(ctx context.Context, req api.RegisterCountRequest) (api.RegisterCount, error) {
	constraint, err := checkRequest(&req, req.Constraint)
	if err != nil {
		return api.RegisterCount{}, err
	}
	var reply api.RegisterCount
	err = c.runCall(ctx, call{http.MethodPost, pathRegisters + "/count", req, &reply, func(epoch uint64) error {
		if reply.ClusterID != c.cfg.ClusterID || reply.Epoch < epoch || reply.Constraint != constraint.String() {
			return fmt.Errorf("the response is for %.80q in epoch %d of cluster %s", reply.Constraint, reply.Epoch, reply.ClusterID)
		}
		return nil
	}})
	if err != nil {
		return api.RegisterCount{}, err
	}
	return reply, nil
}
